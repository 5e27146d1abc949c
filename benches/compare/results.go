// The raw results, which are saved after each row.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// Raise this number when a change makes saved results unfit for the present titles and statistics.
const methodVersion = 2

var errOtherMethod = errors.New("the results were measured with another version of the method, so only a new run can replace them")

type results struct {
	Method int `json:"method"`
	// Descriptions of the systems, of which a resumed run must have the same.
	Versions map[string]string `json:"versions"`
	Machine  string            `json:"machine"`
	Disk     string            `json:"disk"`
	// More than one if the run was resumed.
	Commands []string              `json:"commands"`
	WarmUps  []warmUp              `json:"kafka_warm_ups"`
	Rows     map[string]*rowResult `json:"rows"`
}

type warmUp struct {
	Seconds  float64 `json:"seconds"`
	IsSteady bool    `json:"steady"`
	// Kafka's CPU µs per record in each cycle, by load.
	Costs map[string][]float64 `json:"cpu_us_record"`
}

// A system is either in Samples, with all its rounds, or in Errors.
type rowResult struct {
	Seconds float64             `json:"seconds"`
	Samples map[string][]sample `json:"samples"`
	Errors  map[string]string   `json:"errors,omitempty"`
}

func (r *results) isComplete(row string) bool {
	return r.Rows[row] != nil && len(r.Rows[row].Errors) == 0
}

func loadResults(path string) (*results, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var r results
	if err = json.Unmarshal(text, &r); err == nil && r.Method != methodVersion {
		err = fmt.Errorf("%s: %w", path, errOtherMethod)
	}
	return &r, err
}

func (r *results) save(path string) error {
	text, err := json.MarshalIndent(r, "", " ")
	if err != nil {
		return err
	}
	return replaceFile(path, append(text, '\n'))
}

// replaceFile leaves either the old or the new content if the process is killed.
func replaceFile(path string, content []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(path+".new", content, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
