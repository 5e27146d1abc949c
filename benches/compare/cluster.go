// Starts and stops clusters of three brokers.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const brokers = 3

type cluster struct {
	dir           string
	addresses     []string
	tlsAddresses  []string
	httpAddresses []string
	pids          []int
	// The command line of each drave broker.
	commands [][]string
	env      []string
	cgroup   *cgroup
	// If flushDelay is set, each broker has its own emulated disk.
	flushDelay time.Duration
	disks      []*slowDisk
	client     *kgo.Client
	admin      *kadm.Client
	// Topics that are deleted at the end of the row.
	topics []string
	// The topic that consecutive replay rows share, if it exists.
	replayed *topic
}

// newCluster prepares the memory and the disks of a cluster.
func (b *bench) newCluster(name string, memoryBytes int, flushDelay time.Duration) (c *cluster, err error) {
	c = &cluster{env: append(os.Environ(), "DRAVE_CLUSTER_ID_FILE="), flushDelay: flushDelay}
	if c.dir, err = os.MkdirTemp(b.dir, name+"-"); err != nil {
		return nil, err
	}
	if c.cgroup, err = newCgroup(memoryBytes); err != nil {
		return nil, err
	}
	for i := 0; i < brokers && flushDelay > 0; i++ {
		disk, err := mountSlowDisk(c.dataDir(i), flushDelay)
		if err != nil {
			c.stop()
			return nil, err
		}
		c.disks = append(c.disks, disk)
	}
	return c, nil
}

func (c *cluster) dataDir(i int) string { return fmt.Sprintf("%s/data%d", c.dir, i+1) }

// fileSystems returns a directory in each file system that has data of the brokers.
func (c *cluster) fileSystems() (dirs []string) {
	if c.disks == nil {
		return []string{c.dir}
	}
	for i := range c.disks {
		dirs = append(dirs, c.dataDir(i))
	}
	return dirs
}

// syncDisks writes all dirty pages of the brokers.
func (c *cluster) syncDisks() (err error) {
	for _, dir := range c.fileSystems() {
		err = errors.Join(err, syncFileSystem(dir))
	}
	return err
}

// A setup describes how drave's brokers run.
type setup struct {
	flags          []string
	underCallgrind bool
	// Enables tiered storage and backup.
	hasBucket bool
	// Puts broker N in rack N, and enables follower fetch.
	hasRacks bool
	// Lets the brokers use the whole machine, with their default memory.max.bytes.
	hasAllMemory bool
}

// startDrave starts a cluster from the binary of the system drave or before.
func (b *bench) startDrave(ctx context.Context, system string, with setup, flushDelay time.Duration) (*cluster, error) {
	memoryBytes := machineMemoryBytes()
	if !with.hasAllMemory {
		memoryBytes = clusterMemoryBytes
		with.flags = append([]string{fmt.Sprint("--memory-max-bytes=", configuredMemoryBytes)}, with.flags...)
	}
	c, err := b.newCluster(system, memoryBytes, flushDelay)
	if err != nil {
		return nil, err
	}
	first := b.nextPort
	const portsPerBroker = 4
	b.nextPort += portsPerBroker * brokers
	var peers []string
	for i := range brokers {
		c.addresses = append(c.addresses, fmt.Sprintf("127.0.0.1:%d", first+portsPerBroker*i))
		c.tlsAddresses = append(c.tlsAddresses, fmt.Sprintf("127.0.0.1:%d", first+portsPerBroker*i+3))
		c.httpAddresses = append(c.httpAddresses, fmt.Sprintf("127.0.0.1:%d", first+portsPerBroker*i+2))
		peers = append(peers, fmt.Sprintf("%d@%s:%d", i+1, b.peerHost, first+portsPerBroker*i+1))
	}
	for i := range brokers {
		c.commands = append(c.commands, append([]string{b.binary(system), "server",
			fmt.Sprintf("--node-id=%d", i+1),
			"--data=" + c.dataDir(i),
			fmt.Sprintf("--listeners=PLAINTEXT://%s,SSL://%s", c.addresses[i], c.tlsAddresses[i]),
			"--ssl-keystore-location=" + b.keystore(),
			"--group-initial-rebalance-delay-ms=0",
			fmt.Sprintf("--peer-listen=%s:%d", b.peerHost, first+portsPerBroker*i+1),
			"--http-listen=" + c.httpAddresses[i],
			"--peers=" + strings.Join(peers, ",")}, with.flags...))
		if with.hasBucket {
			c.commands[i] = append(c.commands[i], "--remote-log-storage-url=file://"+c.bucket())
		}
		if with.hasRacks {
			c.commands[i] = append(c.commands[i], fmt.Sprintf("--rack=%d", i+1),
				"--replica-selector-class=org.apache.kafka.common.replica.RackAwareReplicaSelector")
		}
	}
	if with.hasBucket {
		if err := os.Mkdir(c.bucket(), 0o755); err != nil {
			c.stop()
			return nil, err
		}
	}
	if with.underCallgrind {
		vdso, err := compileVDSO(c.dir)
		if err != nil {
			c.stop()
			return nil, err
		}
		c.env = append(c.env, "LD_PRELOAD="+vdso)
		for i := range c.commands {
			c.commands[i] = append(callgrind(c.dir, i+1), c.commands[i]...)
		}
	}
	c.pids = make([]int, brokers)
	for i := 0; i < brokers && err == nil; i++ {
		err = c.startBroker(i)
	}
	logf("  starting %s: processes %s", system, c.pidList())
	return c.connect(ctx, err)
}

func (c *cluster) startBroker(i int) error {
	log, err := os.OpenFile(fmt.Sprintf("%s/%d.log", c.dir, i+1), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	command := c.cgroup.command(c.commands[i]...)
	command.Env, command.Stdout, command.Stderr = c.env, log, log
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		return err
	}
	c.pids[i] = command.Process.Pid
	return nil
}

func (c *cluster) killBroker(i int) {
	if pid := c.pids[i]; pid > 0 {
		_ = syscall.Kill(pid, syscall.SIGKILL)
		_, _ = syscall.Wait4(pid, nil, 0, nil) // Kafka's brokers are not children of this process.
		c.pids[i] = 0
	}
}

// restart kills all brokers of a drave cluster, and starts them without waiting until they serve.
func (c *cluster) restart() (err error) {
	for i := range c.pids {
		c.killBroker(i)
	}
	for i := range c.pids {
		err = errors.Join(err, c.startBroker(i))
	}
	return err
}

func (c *cluster) bucket() string {
	path, _ := filepath.Abs(filepath.Join(c.dir, "bucket"))
	return path
}

func (b *bench) kafkaScript() string { return filepath.Join(b.repository, "benches/kafka/cluster") }

func (b *bench) startKafka(ctx context.Context, flushDelay time.Duration) (*cluster, error) {
	c, err := b.newCluster(kafka, clusterMemoryBytes, flushDelay)
	if err != nil {
		return nil, err
	}
	c.addresses = []string{"127.0.0.1:19092", "127.0.0.1:29092", "127.0.0.1:39092"}
	c.tlsAddresses = []string{"127.0.0.1:19095", "127.0.0.1:29095", "127.0.0.1:39095"}
	logf("  starting Kafka")
	up := c.cgroup.command(b.kafkaScript(), "up", c.dir)
	up.Env = append(c.env, fmt.Sprint("HEAP=", configuredMemoryBytes), "PEER_HOST="+b.peerHost, "KEYSTORE="+b.keystore(), "RETENTION_CHECK_MS=1000")
	up.Stderr = os.Stderr
	up.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must not end it before it has listed the brokers.
	err = up.Run()
	pids, _ := os.ReadFile(filepath.Join(c.dir, "pids"))
	for word := range strings.FieldsSeq(string(pids)) {
		if pid, invalid := strconv.Atoi(word); invalid == nil && err == nil {
			c.pids = append(c.pids, pid)
		}
	}
	return c.connect(ctx, err)
}

// connect waits for all brokers. It stops the cluster if that fails, or if the start has failed.
func (c *cluster) connect(ctx context.Context, err error) (*cluster, error) {
	if err == nil {
		c.client, err = kgo.NewClient(kgo.SeedBrokers(c.addresses...), kgo.MetadataMinAge(10*time.Millisecond),
			kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }))
	}
	if err == nil {
		c.admin = kadm.NewClient(c.client)
		c.admin.SetTimeoutMillis(120_000)
		ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
		defer cancel()
		err = eventually(ctx, func() error {
			// kadm's BrokerMetadata would return the first response again, from the client's cache.
			request := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}
			metadata, err := request.RequestWith(ctx, c.client)
			if err == nil && len(metadata.Brokers) != brokers {
				err = fmt.Errorf("%d of %d brokers are up", len(metadata.Brokers), brokers)
			}
			return err
		})
	}
	if err != nil {
		log, _ := os.ReadFile(filepath.Join(c.dir, "1.log"))
		logf("%s", log[max(0, len(log)-2000):])
		c.stop()
		return nil, fmt.Errorf("the cluster did not start: %w", err)
	}
	return c, nil
}

// stop kills the brokers and deletes their data. Their logs stay until the end of the run.
func (c *cluster) stop() {
	if c.client != nil {
		c.client.Close()
	}
	for i := range c.pids {
		c.killBroker(i)
	}
	if err := c.cgroup.remove(); err != nil {
		logf("  cannot remove %s: %v", c.cgroup.dir, err)
	}
	for _, disk := range c.disks {
		disk.unmount()
	}
	for i := range brokers {
		_ = os.RemoveAll(c.dataDir(i))
	}
	_ = os.RemoveAll(c.bucket())
}

// eventually repeats check until it succeeds or the context ends.
func eventually(ctx context.Context, check func() error) error {
	for {
		err := check()
		if err == nil || sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
}

func sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err()
}
