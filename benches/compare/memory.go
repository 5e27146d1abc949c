// Gives each cluster the same memory, in a cgroup that also counts its page cache.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

const (
	brokerMemoryBytes  = 2 << 30
	clusterMemoryBytes = brokers * brokerMemoryBytes
	// drave's memory.max.bytes, and Kafka's heap. drave's peak can be twice its setting, and Kafka
	// needs the other half for the rest of its JVM and for the page cache.
	configuredMemoryBytes = brokerMemoryBytes / 2
)

// A cgroupVersion has the names in which cgroups v1 and v2 differ.
type cgroupVersion struct {
	limitFile string
	// Writing 0 to this file keeps the cgroup from swapping.
	swapFile string
	// Lines of memory.stat.
	cachedLabel, mappedLabel string
}

var (
	cgroupV1 = cgroupVersion{"memory.limit_in_bytes", "memory.swappiness", "cache", "mapped_file"}
	cgroupV2 = cgroupVersion{"memory.max", "memory.swap.max", "file", "file_mapped"}
)

type cgroup struct {
	cgroupVersion
	dir string
}

// parentCgroup returns the nearest cgroup whose children can have a memory limit. memberships is the
// text of /proc/self/cgroup, and root is the mount point of the cgroups.
func parentCgroup(root, memberships string) (cgroup, error) {
	unified := "/"
	for line := range strings.Lines(memberships) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, path, _ := strings.Cut(rest, ":")
		if slices.Contains(strings.Split(controllers, ","), "memory") {
			return cgroup{cgroupV1, filepath.Join(root, "memory", path)}, nil
		}
		if controllers == "" {
			unified = filepath.Join("/", path)
		}
	}
	// In v2, a cgroup that has processes cannot pass a controller on, unless it is the root.
	for path := unified; ; path = filepath.Dir(path) {
		enabled, _ := os.ReadFile(filepath.Join(root, path, "cgroup.subtree_control"))
		if slices.Contains(strings.Fields(string(enabled)), "memory") {
			return cgroup{cgroupV2, filepath.Join(root, path)}, nil
		}
		if path == "/" {
			return cgroup{}, fmt.Errorf("no cgroup in %s enables the memory controller for its children", root)
		}
	}
}

// newCgroup creates the cgroup of a cluster.
func newCgroup(limitBytes int) (_ *cgroup, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("cannot limit the brokers' memory, which needs root and a writable memory cgroup: %w", err)
		}
	}()
	memberships, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, err
	}
	g, err := parentCgroup("/sys/fs/cgroup", string(memberships))
	if err != nil {
		return nil, err
	}
	if g.dir, err = os.MkdirTemp(g.dir, "drave-bench-"); err != nil {
		return nil, err
	}
	if err := g.limit(limitBytes); err != nil {
		return nil, errors.Join(err, g.remove())
	}
	return &g, nil
}

// checkCgroups fails if the clusters could not have equal memory.
func checkCgroups() error {
	g, err := newCgroup(clusterMemoryBytes)
	if err != nil {
		return err
	}
	return g.remove()
}

func (g *cgroup) limit(bytes int) error {
	// A kernel without swap lacks the file.
	swap := filepath.Join(g.dir, g.swapFile)
	if _, err := os.Stat(swap); err == nil {
		if err := os.WriteFile(swap, []byte("0"), 0); err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(g.dir, g.limitFile), fmt.Append(nil, bytes), 0)
}

// command returns a command that enters the cgroup, and then runs a program in the same process.
func (g *cgroup) command(program ...string) *exec.Cmd {
	arguments := []string{"-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(g.dir, "cgroup.procs")}
	return exec.Command("sh", append(arguments, program...)...)
}

// pageCacheBytes omits mapped files, which are a part of the resident size.
func (g *cgroup) pageCacheBytes() float64 {
	text, _ := os.ReadFile(filepath.Join(g.dir, "memory.stat"))
	bytes := map[string]float64{}
	for line := range strings.Lines(string(text)) {
		label, value, _ := strings.Cut(line, " ")
		bytes[label] = field(value, 0)
	}
	return max(0, bytes[g.cachedLabel]-bytes[g.mappedLabel])
}

// remove waits until the processes of the cgroup have exited.
func (g *cgroup) remove() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return eventually(ctx, func() error { return syscall.Rmdir(g.dir) })
}
