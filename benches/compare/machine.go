// Describes the machine, and controls its disk and page cache.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func describeMachine() string {
	cpus, _ := os.ReadFile("/proc/cpuinfo")
	_, model, _ := strings.Cut(string(cpus), "model name\t: ")
	model, _, _ = strings.Cut(model, "\n")
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	return fmt.Sprintf("%d cores (%s), %.0f GiB, Linux %s", runtime.NumCPU(), model,
		float64(machineMemoryBytes())/(1<<30), strings.TrimSpace(string(release)))
}

func machineMemoryBytes() int { return 1024 * int(numberAfter("/proc/meminfo", "MemTotal:")) }

// describeDisk measures the latency of small syncs and the rate of large synced writes.
func describeDisk(dir string, bytes int) (string, error) {
	file, err := os.Create(filepath.Join(dir, "probe"))
	if err != nil {
		return "", err
	}
	defer os.Remove(file.Name())
	defer file.Close()
	write := func(size, times int) (seconds []float64) {
		for range times {
			start := time.Now()
			_, failed := file.Write(randomBytes()[:size])
			err = errors.Join(err, failed, unix.Fdatasync(int(file.Fd())))
			seconds = append(seconds, time.Since(start).Seconds())
		}
		return seconds
	}
	small, start := write(4096, 200), time.Now()
	large := write(poolBytes, max(1, bytes/poolBytes))
	written := float64(len(large) * poolBytes)
	return fmt.Sprintf("A synced write of 4 KiB takes %s ms (p50); %.0f MB of synced 8 MiB writes run at %.0f MB/s",
		number(1000*median(small)), written/1e6, written/1e6/time.Since(start).Seconds()), err
}

// machineTicks returns the busy and the total CPU time of the machine.
func machineTicks() (busy, total float64) {
	text, _ := os.ReadFile("/proc/stat")
	for position := 1; position <= 8; position++ {
		total += field(string(text), position)
	}
	return total - field(string(text), 4) - field(string(text), 5), total
}

// deviceWrittenBytes counts the writes of all processes to the device of dir. A process's own
// counter omits the file system's journal, and adds the whole folio that a small write touches.
func deviceWrittenBytes(dir string) (float64, error) {
	text, err := os.ReadFile(deviceOf(dir) + "/stat")
	return 512 * field(string(text), 6), err
}

// deviceFlushes returns the number and the total duration of the flushes of the disk of dir.
func deviceFlushes(dir string) (count, ms float64) {
	disk := deviceOf(dir)
	if _, err := os.Stat(disk + "/partition"); err == nil {
		disk += "/.." // Linux counts flushes only for whole disks.
	}
	text, _ := os.ReadFile(disk + "/stat")
	return field(string(text), 15), field(string(text), 16)
}

// deviceOf returns the directory in /sys that describes the block device of dir, if it has one.
func deviceOf(dir string) string {
	var stat unix.Stat_t
	_ = unix.Stat(dir, &stat)
	return fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(stat.Dev), unix.Minor(stat.Dev))
}

// syncFileSystem writes all dirty pages of the file system that holds dir.
func syncFileSystem(dir string) error {
	file, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer file.Close()
	return unix.Syncfs(int(file.Fd()))
}

// evict removes the files below dir from the page cache. Other files stay cached.
func evict(dir string) error {
	if err := syncFileSystem(dir); err != nil {
		return err
	}
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var file *os.File
			if file, err = os.Open(path); err == nil {
				err = errors.Join(unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED), file.Close())
			}
		}
		if errors.Is(err, fs.ErrNotExist) { // A broker has deleted the file.
			return nil
		}
		return err
	})
}

// allocatedBytes returns the disk space of the files below dir.
func allocatedBytes(dir string) (bytes float64, err error) {
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var stat unix.Stat_t
		if err == nil {
			err = unix.Lstat(path, &stat)
		}
		if bytes += 512 * float64(stat.Blocks); errors.Is(err, fs.ErrNotExist) { // A broker has deleted the file.
			return nil
		}
		return err
	})
	return bytes, err
}

func freeBytes(dir string) float64 {
	var stat unix.Statfs_t
	_ = unix.Statfs(dir, &stat)
	return float64(stat.Bavail) * float64(stat.Bsize)
}
