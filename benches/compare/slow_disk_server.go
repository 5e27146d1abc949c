// The process that serves a disk with slow flushes.
//
// The disk is a loop device on a FUSE file. The kernel passes that file's reads and writes directly
// to an image, and sends only its syncs to the FUSE server. The loop device turns each flush into one
// such sync. dm-delay would be simpler, but the kernels of small virtual machines lack it.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// The image is sparse. It has space for two topics of atFullSpeed.
const slowDiskBytes = 6 << 30

// runSlowDisk prints an empty line when the disk is mounted, or else the reason.
func runSlowDisk(dir string, flushDelay time.Duration) {
	err := serveSlowDisk(dir, flushDelay, func() {
		fmt.Println()
		_, _ = io.Copy(io.Discard, os.Stdin)
	})
	if err != nil {
		fmt.Println(oneLine(err))
	}
}

// serveSlowDisk keeps the disk mounted while use runs.
func serveSlowDisk(dir string, flushDelay time.Duration, use func()) error {
	image, err := os.Create(dir + ".image")
	if err != nil {
		return err
	}
	defer os.Remove(image.Name())
	defer image.Close()
	if err := image.Truncate(slowDiskBytes); err != nil {
		return err
	}
	// Lazy initialization would write in the background of the first rounds.
	if _, err := outputOf("mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-O", "has_journal",
		"-E", "lazy_itable_init=0,lazy_journal_init=0", image.Name()); err != nil {
		return err
	}
	fuseDir := dir + ".fuse"
	if err := errors.Join(os.Mkdir(dir, 0o755), os.Mkdir(fuseDir, 0o755)); err != nil {
		return err
	}
	server, err := mountImage(fuseDir, &slowImage{file: image, flushDelay: flushDelay})
	if err != nil {
		return err
	}
	// The server must answer until the loop device has closed the image.
	defer server.Wait()
	defer removeMount(fuseDir)
	if server.KernelSettings().Flags64()&fuse.CAP_PASSTHROUGH == 0 {
		return errors.New("the kernel lacks FUSE passthrough, which needs Linux 6.9 and CONFIG_FUSE_PASSTHROUGH")
	}
	if err := mountLoop(filepath.Join(fuseDir, imageName), dir); err != nil {
		return err
	}
	defer removeMount(dir)
	// Kafka refuses a directory that is not a partition.
	if err := os.Remove(filepath.Join(dir, "lost+found")); err != nil {
		return err
	}
	use()
	return nil
}

// removeMount also removes the directory, which ends the copies of the mount in other namespaces.
func removeMount(dir string) {
	_ = unix.Unmount(dir, unix.MNT_DETACH)
	_ = os.Remove(dir)
}

// mountLoop mounts an image. With direct I/O, the page cache does not hold the data a second time.
func mountLoop(image, dir string) error {
	device, err := outputOf("losetup", "--find", "--show", "--direct-io=on", "--sector-size=4096", image)
	if err != nil {
		return err
	}
	if err = unix.Mount(device, dir, "ext4", 0, ""); err != nil {
		err = fmt.Errorf("mounting %s: %w", device, err)
	}
	// The kernel postpones this until the device is unmounted.
	_, detachErr := outputOf("losetup", "--detach", device)
	return errors.Join(err, detachErr)
}

func outputOf(program string, arguments ...string) (string, error) {
	output, err := exec.Command(program, arguments...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", program, err, output)
	}
	return strings.TrimSpace(string(output)), nil
}

const imageName = "image"

// mountImage mounts a FUSE file system whose only file is the image.
func mountImage(dir string, image *slowImage) (*fuse.Server, error) {
	root := &fs.Inode{}
	server, err := fs.Mount(dir, root, &fs.Options{
		MountOptions: fuse.MountOptions{DirectMountStrict: true, DisableXAttrs: true},
		OnAdd: func(ctx context.Context) {
			root.AddChild(imageName, root.NewPersistentInode(ctx, image, fs.StableAttr{Mode: fuse.S_IFREG}), false)
		},
	})
	if err != nil {
		return nil, fmt.Errorf("mounting FUSE: %w", err)
	}
	return server, nil
}

// A slowImage is the FUSE file, and also its handle. It has no methods to read or write, so that a
// failure of passthrough is an error, instead of a slow disk.
type slowImage struct {
	fs.Inode
	file       *os.File
	flushDelay time.Duration
}

func (i *slowImage) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode = 0o600
	out.Size = slowDiskBytes
	return 0
}

func (i *slowImage) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return i, 0, 0
}

func (i *slowImage) PassthroughFd() (int, bool) { return int(i.file.Fd()), true }

// Fsync does not sync the image, because the real disk would add its own flushes to the delay.
func (i *slowImage) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	sleepUntil(time.Now().Add(i.flushDelay))
	return 0
}
