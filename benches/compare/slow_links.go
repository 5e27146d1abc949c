// Emulates slow links between brokers. The delay can be switched on and off while the brokers run.

package main

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// Brokers connect to each other at this address of the benchmark's own network namespace.
	// Clients use 127.0.0.1, and are never delayed.
	privatePeerHost = "10.9.0.1"
	delayRule       = "pref 1 iif lo to " + privatePeerHost + " lookup 100"
	// Environment variables with which the benchmark starts copies of itself. Brokers would read
	// names that start with DRAVE_ as settings.
	isolatedVariable = "COMPARE_ISOLATED"
	delayVariable    = "COMPARE_DELAY"
)

// isolate replaces this process with a copy in a new network namespace. It returns if the user
// cannot create one.
func isolate() {
	unshare, missing := exec.LookPath("unshare")
	self, err := os.Executable()
	if missing == nil && err == nil && exec.Command(unshare, "--net", "true").Run() == nil {
		arguments := append([]string{unshare, "--net", self}, os.Args[1:]...)
		_ = syscall.Exec(unshare, arguments, append(os.Environ(), isolatedVariable+"=1"))
	}
}

// setUpNetwork prepares a new network namespace, and refuses to change one that is in use.
func setUpNetwork() error {
	interfaces, err := net.Interfaces()
	if err != nil {
		return err
	}
	for _, it := range interfaces {
		if it.Flags&net.FlagUp != 0 {
			return fmt.Errorf("the network namespace is not new: %s is up", it.Name)
		}
	}
	return ip("link set lo up mtu 65520", "address add "+privatePeerHost+"/32 dev lo")
}

func ip(commands ...string) error {
	command := exec.Command("ip", "-batch", "-")
	command.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("ip: %w: %s", err, output)
	}
	return nil
}

// delayLinks routes the packets between brokers through a process that delays them, until restore
// is called. Connections stay open, and TCP sees the round-trip time. Many kernels lack netem.
func delayLinks(peerHost string, roundTrip time.Duration) (restore func(), err error) {
	if peerHost != privatePeerHost {
		return nil, errors.New("delayed links need root")
	}
	delayer := exec.Command("/proc/self/exe")
	delayer.Env = append(os.Environ(), delayVariable+"="+(roundTrip/2).String())
	delayer.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	delayer.Stderr = os.Stderr
	output, err := delayer.StdoutPipe()
	if err == nil {
		err = delayer.Start()
	}
	if err != nil {
		return nil, err
	}
	restore = func() {
		_ = ip("rule add pref 0 lookup local", "rule del pref 2", "rule del "+delayRule)
		time.Sleep(2 * roundTrip) // Delivers the queued packets.
		_, _ = delayer.Process.Kill(), delayer.Wait()
	}
	// The load must not lengthen the delay.
	_ = unix.Setpriority(unix.PRIO_PGRP, delayer.Process.Pid, -15)
	if _, err = bufio.NewReader(output).ReadString('\n'); err == nil {
		err = ip("link set delay up mtu 65520 txqueuelen 10000",
			"route add "+privatePeerHost+" dev delay table 100 congctl cubic",
			"rule add "+delayRule, "rule add pref 2 lookup local", "rule del pref 0")
	}
	if err == nil {
		err = checkRoundTrip(roundTrip)
	}
	if err != nil {
		restore()
		return nil, fmt.Errorf("cannot delay the links: %w", err)
	}
	return restore, nil
}

// checkRoundTrip times a TCP handshake on the brokers' address.
func checkRoundTrip(wanted time.Duration) error {
	listener, err := net.Listen("tcp4", privatePeerHost+":0")
	if err != nil {
		return err
	}
	defer listener.Close()
	fastest := time.Hour
	for range 5 {
		start := time.Now()
		connection, err := net.DialTimeout("tcp4", listener.Addr().String(), 3*time.Second)
		if err != nil {
			return err
		}
		fastest = min(fastest, time.Since(start))
		connection.Close()
	}
	logf("  round trip between brokers: %v", fastest)
	if fastest < wanted {
		return fmt.Errorf("a round trip takes %v instead of %v", fastest, wanted)
	}
	return nil
}

// runDelayer creates a TUN device, and writes each packet back to it after the delay.
func runDelayer(delay time.Duration) error {
	tun, err := unix.Open("/dev/net/tun", unix.O_RDWR, 0)
	if err != nil {
		return err
	}
	request, err := unix.NewIfreq("delay")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(tun, unix.TUNSETIFF, request); err != nil {
		return err
	}
	// The packets arrive with a local source address.
	for name, value := range map[string]string{"delay/accept_local": "1", "delay/rp_filter": "0", "all/rp_filter": "0"} {
		if err := os.WriteFile("/proc/sys/net/ipv4/conf/"+name, []byte(value), 0); err != nil {
			return err
		}
	}
	fmt.Println("ready")
	type packet struct {
		due  time.Time
		data []byte
	}
	queue, free := make(chan packet, 4096), make(chan []byte, 4096)
	go func() {
		for it := range queue {
			sleepUntil(it.due)
			_, _ = unix.Write(tun, it.data) // TCP retransmits a packet that is lost here.
			select {
			case free <- it.data[:cap(it.data)]:
			default:
			}
		}
	}()
	for {
		var buffer []byte
		select {
		case buffer = <-free:
		default:
			buffer = make([]byte, 1<<16)
		}
		size, err := unix.Read(tun, buffer)
		if err == nil {
			queue <- packet{time.Now().Add(delay), buffer[:size]}
		} else if err != unix.EINTR {
			return err
		}
	}
}

// sleepUntil is more precise than Go's timers, which round a short sleep up to 1 ms.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		duration := unix.NsecToTimespec(int64(left))
		_ = unix.Nanosleep(&duration, nil)
	}
}
