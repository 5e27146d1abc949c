// Starts and stops disks that have slow flushes, and ext4 with a journal.

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The environment variable with which the benchmark starts a copy of itself as a disk.
const flushDelayVariable = "COMPARE_FLUSH_DELAY"

// A slowDisk is served by its own process, so that the load generator does not lengthen the delay.
// That process unmounts the disk at the end of its input, and thus also if the benchmark is killed.
type slowDisk struct {
	server *exec.Cmd
	stop   context.CancelFunc
}

// mountSlowDisk creates the directory dir, and mounts an empty file system on it.
func mountSlowDisk(dir string, flushDelay time.Duration) (*slowDisk, error) {
	ctx, stop := context.WithCancel(context.Background())
	server := exec.CommandContext(ctx, "/proc/self/exe", dir)
	server.Env = append(os.Environ(), flushDelayVariable+"="+flushDelay.String())
	server.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	server.Stderr = os.Stderr
	input, inputErr := server.StdinPipe()
	output, outputErr := server.StdoutPipe()
	server.Cancel = func() error { return input.Close() }
	server.WaitDelay = time.Minute
	err := errors.Join(inputErr, outputErr)
	if err == nil {
		err = server.Start()
	}
	if err != nil {
		stop()
		return nil, err
	}
	disk := &slowDisk{server, stop}
	_ = unix.Setpriority(unix.PRIO_PGRP, server.Process.Pid, -15)
	problem, err := bufio.NewReader(output).ReadString('\n')
	if problem = strings.TrimSpace(problem); problem != "" {
		err = errors.New(problem)
	}
	if err == nil {
		err = checkFlushDelay(dir, flushDelay)
	}
	if err != nil {
		disk.unmount()
		return nil, fmt.Errorf("cannot emulate a disk with slow flushes: %w", err)
	}
	return disk, nil
}

// unmount also deletes the image.
func (d *slowDisk) unmount() {
	d.stop()
	_ = d.server.Wait()
}

// checkFlushDelay times synced writes into an existing block, which need one flush each.
func checkFlushDelay(dir string, wanted time.Duration) error {
	file, err := os.Create(filepath.Join(dir, "probe"))
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	defer file.Close()
	fastest := time.Hour
	for range 10 {
		start := time.Now()
		_, err := file.WriteAt(make([]byte, 4096), 0)
		if err = errors.Join(err, unix.Fdatasync(int(file.Fd()))); err != nil {
			return err
		}
		fastest = min(fastest, time.Since(start))
	}
	logf("  synced write: %v", fastest)
	if fastest < wanted {
		return fmt.Errorf("a synced write takes %v instead of %v", fastest, wanted)
	}
	return nil
}
