// The raw results, which are saved after each row.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
)

// Raise this number when a change makes saved results unfit for the present titles and statistics.
const methodVersion = 3

var errOtherMethod = errors.New("the results were measured with another version of the method, so only a new run can replace them")

type results struct {
	Method int `json:"method"`
	// The runs that have measured the rows, by their start time.
	Runs map[string]*run       `json:"runs"`
	Rows map[string]*rowResult `json:"rows"`
}

// A run is one execution of the benchmark.
type run struct {
	// Descriptions of the systems, of which a resumed run must have the same.
	Versions map[string]string `json:"versions"`
	Machine  string            `json:"machine"`
	Disk     string            `json:"disk"`
	Command  string            `json:"command"`
	WarmUp   *sharedWarmUp     `json:"kafka_warm_up,omitempty"`
}

// A sharedWarmUp occurs only in saved runs that had one warm-up for all rows.
type sharedWarmUp struct {
	warmUp
	CostsByLoad map[string][]float64 `json:"cpu_us_record"`
}

// A system is either in Samples, with all its rounds, or in Errors.
type rowResult struct {
	Run     string              `json:"run"`
	Seconds float64             `json:"seconds"`
	Samples map[string][]sample `json:"samples"`
	Errors  map[string]string   `json:"errors,omitempty"`
	WarmUp  *warmUp             `json:"kafka_warm_up,omitempty"`
}

// isWarm reports whether Kafka was steady, or has no part in the row.
func (r *rowResult) isWarm() bool {
	if r.WarmUp == nil {
		return !slices.ContainsFunc(r.others(), isKafka)
	}
	return r.WarmUp.IsSteady
}

// coldRows returns the names of the rows that must not be published.
func (r *results) coldRows() []string {
	names := slices.Sorted(maps.Keys(r.Rows))
	return slices.DeleteFunc(names, func(name string) bool { return r.Rows[name].isWarm() })
}

func (r *results) isComplete(row string) bool {
	return r.Rows[row] != nil && len(r.Rows[row].Errors) == 0
}

func newResults() *results {
	return &results{Method: methodVersion, Runs: map[string]*run{}, Rows: map[string]*rowResult{}}
}

// merge takes the warm rows of newer results. The other rows keep their figures and their runs.
func (r *results) merge(newer *results) {
	for name, row := range newer.Rows {
		if row.isWarm() {
			r.Rows[name] = row
		}
	}
	maps.Copy(r.Runs, newer.Runs)
	used := map[string]*run{}
	for _, row := range r.Rows {
		used[row.Run] = r.Runs[row.Run]
	}
	r.Runs = used
}

func (r *results) startTimes() []string { return slices.Sorted(maps.Keys(r.Runs)) }

// runNumber returns the number by which the pages refer to a run.
func (r *results) runNumber(started string) string {
	return fmt.Sprint(slices.Index(r.startTimes(), started) + 1)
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
