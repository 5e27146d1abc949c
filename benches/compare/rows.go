// The table of rows: what is measured, on which systems, and what the pages show.

package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The systems. kafkaFsync is the Kafka cluster with topics that sync, and kcat reads from drave.
const (
	drave      = "drave"
	before     = "before"
	kafka      = "kafka"
	kafkaFsync = "kafka-fsync"
	kcat       = "kcat"
)

var systemNames = map[string]string{drave: "drave", before: "drave before", kafka: "Kafka", kafkaFsync: "Kafka with fsync", kcat: "kcat"}

// A sample has the figures of one round of one system.
type sample map[string]float64

type round func() (sample, error)

// prepare sets up a row on one system.
type prepare func(*side) (round, error)

type row struct {
	name, title, method string
	// drave is the first.
	systems []string
	prepare prepare
	metrics []metric
	// Emulated delays of the links between brokers, and of their disks.
	roundTrip, flushDelay time.Duration
	// Has one round and no verdict, because a round takes minutes.
	isSingle       bool
	usesKafkaTools bool
	// Runs only when it is named.
	isOptional bool
	// If set, the row has new clusters of its own.
	setup *setup
	// The system whose long-running cluster the row also uses: kafka or sameBinary.
	companion string
	// Reads the topic of the previous row, if that row shares it too.
	sharesTopic bool
	// What the row measures. Losses in the same activity and unit are of one kind.
	activity activity
}

type activity int

const (
	producing activity = iota
	consuming
	moving
	compacting
)

const sameBinary = "same binary"

func (r row) hasTargets() bool {
	return slices.ContainsFunc(r.metrics, func(m metric) bool { return m.targets != nil })
}

type direction int

const (
	neither direction = iota
	higher
	lower
)

type metric struct {
	key, label string
	better     direction
	// Is compared only if neither system is saturated.
	isLatency bool
	// Is shown with the source of the data: memory or disk.
	namesSource bool
	// The chart of docs/PERFORMANCE.md shows the comparison with Kafka.
	isFeatured bool
	// The README shows it too, if it is confirmed.
	isHeadline bool
	targets    []target
}

// A target is a limit for drave's median, or for its median ratio to another system.
type target struct {
	limit  float64
	versus string
	// A tie meets the target, whatever the median.
	allowsTie bool
}

func (m metric) featured() metric { m.isFeatured = true; return m }

func (m metric) headline() metric { m.isHeadline = true; return m.featured() }

func (m metric) aim(limit float64, versus string) metric {
	m.targets = append(m.targets, target{limit: limit, versus: versus})
	return m
}

func (m metric) notBehindKafka() metric {
	m.targets = append(m.targets, target{limit: 1, versus: kafka, allowsTie: true})
	return m
}

func more(key, label string) metric { return metric{key: key, label: label, better: higher} }
func less(key, label string) metric { return metric{key: key, label: label, better: lower} }

func latency(key, label string) metric {
	return metric{key: key, label: label, better: lower, isLatency: true}
}

var (
	rate              = more("mb_s", "MB/s")
	coldRate          = more("mb_s", "Cold, MB/s")
	cpuPerGB          = less("cpu_s_gb", "CPU-s/GB")
	cpuPerItem        = less("cpu_us_record", "CPU µs per record")
	cores             = less("cores", "CPU cores")
	p50               = latency("p50_ms", "p50, ms")
	p99               = latency("p99_ms", "p99, ms")
	serialShare       = less("serial_share", "Busiest serial thread, % of CPU")
	deviceReads       = less("read_per_byte", "Device bytes read per byte")
	cpuPerRequest     = less("cpu_ms_request", "CPU ms per request")
	cpuPerTransaction = less("cpu_ms_transaction", "16 producers, CPU ms per transaction")
	flushesPerRequest = metric{key: "flushes_request", label: "Flushes of the brokers' disks per Produce request"}
	memory            = less("memory_gb", "Memory, GB")
	batchesPerRecord  = metric{key: "batches_record", label: "Batches per record"}
	requestsPerRecord = metric{key: "requests_record", label: "Produce requests per record"}
	deleted           = metric{key: "deleted_mb", label: "Deleted by retention, MB"}
	packed            = metric{key: "packed_mb", label: "Packed per broker, MB"}
	offeredRate       = metric{key: "offered_records_s", label: "Records/s"}
	machineCPU        = metric{key: "machine_cpu", label: "Machine CPU, %"}
)

const (
	cloudMethod = "A round trip between brokers takes 1 ms. Each broker has ext4 with a journal, on a disk whose flushes take 2 ms."
	smallMethod = "Each batch has one 600-byte record, in 100 partitions (`ProducerBatchMaxBytes(1000)`, " +
		"`RoundRobinPartitioner`, `MaxBufferedRecords(5000)`, `NoCompression`)."
	bucketMethod    = "The bucket is a directory on the brokers' disk, and `remote.log.manager.task.interval.ms` is 2 s."
	fanOutMethod    = "The records have 1 KiB and unique keys. Each consumer reads every record."
	perfTestMethod  = "All rounds of a system run in one JVM."
	leaderAckMethod = "The producer has no idempotence, and 5 requests in flight. Kafka acknowledges from the leader's memory, and drave still waits for a sync on a majority."
	farRoundTrip    = 70 * time.Millisecond
)

// fixedRow returns a row with a fixed request shape.
func fixedRow(name string, partitions, batches int, requestsPerSecond float64, cpu metric) row {
	title := fmt.Sprintf("Fixed requests: %d × 1 KiB, %d partitions", batches, partitions)
	return row{
		name: name, title: title, method: fmt.Sprintf("%.0f requests per second.", requestsPerSecond),
		systems: []string{drave, before, kafka}, prepare: fixedLoad(shape{brokers, partitions, batches, requestsPerSecond}),
		metrics: []metric{cpu, less("response_ms", "Median response time, ms"),
			flushesPerRequest, memory, machineCPU},
	}
}

// withReplay completes a row whose consumers read the shared topic. Its own metrics follow the common ones.
func (r row) withReplay(client library, consumers int, cold metric) row {
	r.title = "Replay 700 MB of large batches, " + r.title
	r.activity, r.systems, r.prepare, r.sharesTopic = consuming, []string{drave, kafka}, replay(client, consumers), true
	r.metrics = slices.Concat([]metric{cold, less("cpu_s_gb", "Cold, CPU-s/GB"), more("again_mb_s", "Second consumer, MB/s").aim(1.1, kafka),
		less("again_cpu_s_gb", "Second consumer, CPU-s/GB").aim(1, kafka)}, r.metrics, []metric{machineCPU})
	return r
}

func largeFetchRow(mib int32) row {
	return row{
		name: fmt.Sprintf("replay-%dm", mib), title: fmt.Sprintf("fetches of %d MiB per partition", mib),
		method: "Two consumers read the topic of `replay` in turn, with franz-go's `FetchMaxPartitionBytes`.",
	}.withReplay(franzGo(kgo.FetchMaxPartitionBytes(mib<<20)), 2, coldRate.aim(1.1, kafka))
}

func followerFetchRow(name string, perSecond float64) row {
	return row{
		name: name, title: fmt.Sprintf("Follower fetch at %s records/s", number(perSecond)),
		method: "Each broker of a new cluster has its own rack. Each round writes 1 KiB records to 6 partitions twice (`ProducerLinger(1ms)`): " +
			"for a consumer that names its rack, and for a consumer that does not. The latency is from the producer to the consumer.",
		systems: []string{drave, before}, prepare: followerFetch(perSecond), isOptional: true, setup: &setup{hasRacks: true},
		metrics: []metric{more("in_rack", "% of the bytes from the consumer's rack"), p50, p99, cores,
			{key: "without_in_rack", label: "Without a rack, % of the bytes from that rack"},
			latency("without_p50_ms", "Without a rack, p50, ms"),
			latency("without_p99_ms", "Without a rack, p99, ms"), machineCPU},
	}
}

// In the order of a run. The first rows all have the system before, so that both binaries have had
// the same loads when their memory is compared. Rows with groups or transactions come late, because
// their internal topics add partitions to Kafka's replica fetchers.
var rows = withFsyncTargets([]row{
	{
		name: "write-1k", title: "Produce 1 KiB records to 6 partitions at full speed", method: "Random values without keys.",
		systems: []string{drave, before, kafka, kafkaFsync}, prepare: atFullSpeed(kibRecords),
		metrics: []metric{rate.headline(),
			cpuPerGB.headline(),
			less(memory.key, "Memory, GB (Kafka has fixed heaps)").headline(), serialShare, machineCPU},
	},
	fixedRow("fixed-1", 3, 1, 200, cpuPerRequest),
	fixedRow("fixed-20", 60, 20, 50, cpuPerRequest.aim(0.65, kafka)),
	{
		name: "fan-out-2k", title: "2,000 records/s, 100 partitions, 3 consumers", method: fanOutMethod,
		systems: []string{drave, before, kafka}, prepare: fixedRate(keyed, 2000, 3),
		metrics: []metric{cores, p50, p99,
			batchesPerRecord, requestsPerRecord, memory, serialShare, machineCPU},
	},
	{
		name: "instructions", title: "Instructions per entry",
		method: "New clusters run under callgrind, without packing. After 100 unmeasured requests, one broker receives 400 Produce requests, " +
			"20 per second and one at a time. Each has 4 batches with one 1 KiB record, and each batch is a Raft entry. There are no consumers. " +
			"The count is the sum of three brokers, without the kernel, less the instructions of an equally long idle time. " +
			"The load is repeated after all replicas were parked.",
		systems: []string{drave, before}, prepare: countInstructions, isSingle: true,
		setup: &setup{flags: []string{"--peer-dead-after-ms=20000", "--pack-interval-ms=0", parkFlag}, underCallgrind: true},
		metrics: []metric{less("instructions", "Before parking").aim(270_000, ""), less("woken_instructions", "After parking").aim(270_000, ""),
			{key: "idle_instructions", label: "Subtracted as idle, per entry"},
			{key: "of_offered_rate", label: "% of the request rate"}},
	},
	{
		name: "many-producers", title: "30 producers at full speed, 288 partitions, rounds of 1 s",
		method:  "Each producer sends 1 KiB records with unique keys at full speed (`ProducerLinger(1ms)`, `ProducerBatchMaxBytes(16384)`, `MaxBufferedRecords(1000)`).",
		systems: []string{drave, before, kafka}, prepare: manyProducers,
		metrics: []metric{rate.headline().aim(2.3, kafka), cpuPerGB,
			{key: "batch_bytes", label: "Bytes per batch"}, memory, machineCPU},
	},
	row{
		name: "replay", title: "franz-go's defaults",
		method: "A consumer reads the topic from disk, and then five more read it in turn. The batches have up to 1 MB (`NoCompression`), in 6 partitions.",
		metrics: []metric{more("last_mb_s", "Sixth consumer, MB/s").aim(1.1, kafka), less("last_cpu_s_gb", "Sixth consumer, CPU-s/GB").aim(1, kafka),
			less("read_per_byte", "Cold, device bytes read per byte"), less("again_read_per_byte", "Second consumer, device bytes read per byte"),
			less("all_read_per_byte", "Six consumers in turn, device bytes read per stored byte").featured().aim(1.05, ""), memory},
	}.withReplay(franzGo(), 6, coldRate.headline().aim(1.1, kafka)),
	row{
		name: "replay-librdkafka", title: "librdkafka's default fetches",
		method: "Two `kcat` processes read the topic of `replay` in turn. The time includes their start. Their queue holds the whole topic " +
			"(`queued.min.messages`, `queued.max.messages.kbytes`), because librdkafka pauses while its queue is full.",
	}.withReplay(librdkafka, 2, coldRate.aim(1.1, kafka)),
	row{
		name: "replay-java", title: "the Java client's defaults", usesKafkaTools: true,
		method: "Two consumers read the topic of `replay` in turn. " + perfTestMethod,
	}.withReplay(javaClient, 2, coldRate.aim(1.1, kafka)),
	largeFetchRow(4),
	largeFetchRow(10),
	{
		name: "replay-at-once", activity: consuming, title: "Replay 700 MB of large batches, six consumers at once",
		method:  "The consumers start together, and each reads the topic of `replay` from disk, with franz-go's defaults.",
		systems: []string{drave, before, kafka}, prepare: replayAtOnce(6), sharesTopic: true,
		metrics: []metric{more("mb_s", "MB/s of all consumers"), cpuPerGB,
			less("read_per_byte", "Device bytes read per stored byte").aim(1.05, ""), memory, machineCPU},
	},
	{
		name: "replay-fresh", activity: consuming, title: "Replay small batches, seconds after they were written",
		method: smallMethod + " Each round writes 15 MB to a new topic, and replays it after the steps for cold reads. " +
			"A broker can still have the batches in its own memory. The source is memory below 0.1 device bytes per byte, and the disk from 0.9.",
		systems: []string{drave, kafka}, prepare: freshSmallBatches,
		metrics: []metric{metric{key: rate.key, label: rate.label, better: higher, namesSource: true}, cpuPerGB, deviceReads, memory},
	},
	{
		name: "backlog", activity: consuming, title: "Drain a backlog while a producer adds 10,000 records/s",
		method: "A consumer reads a topic with 6 partitions from disk, while a producer adds 10,000 records of 1 KiB per second to it. " +
			"The backlog starts at 400 MB, and grows by the records of each round. The latency is compared even on a saturated machine.",
		systems: []string{drave, kafka}, prepare: withData(400e6, drainBacklog),
		metrics: []metric{more("mb_s", "Consumer, MB/s").aim(1.1, kafka),
			less("p50_ms", "Producer, p50, ms"), less("p99_ms", "Producer, p99, ms").notBehindKafka(), cores, memory, machineCPU},
	},
	{
		name: "retention", title: "Produce at the retention limit",
		method: "1 KiB records without keys go to 6 full partitions (`retention.bytes` of 64 MiB, `segment.bytes` of 16 MiB), so the brokers " +
			"delete as much as they write. The disk itself has free space. A round takes 1.5 times as long as in other rows.",
		systems: []string{drave, kafka}, prepare: atRetentionLimit,
		metrics: []metric{rate, cpuPerGB, memory, machineCPU},
	},
	{
		name: "tls", title: "Produce and consume over TLS",
		method:  "Each round produces 1 KiB records without keys to 6 partitions, and then consumes them. Connections between brokers are not encrypted.",
		systems: []string{drave, kafka}, prepare: overTLS,
		metrics: []metric{more("mb_s", "Produce, MB/s").aim(1.1, kafka), less("cpu_s_gb", "Produce, CPU-s/GB"),
			more("read_mb_s", "Consume, MB/s"), less("read_cpu_s_gb", "Consume, CPU-s/GB"), memory, machineCPU},
	},
	{
		name: "producer-perf-test", title: "`kafka-producer-perf-test`",
		method:  "`--num-records 50000 --record-size 1024 --throughput -1`, with the Java client's defaults and 6 partitions. " + perfTestMethod,
		systems: []string{drave, kafka}, prepare: producerPerfTest, usesKafkaTools: true,
		metrics: []metric{rate, less("p99_ms", "p99 at full speed, ms"), cpuPerGB, memory, machineCPU},
	},
	{
		name: "consumer-perf-test", activity: consuming, title: "`kafka-consumer-perf-test`",
		method: "In each round, a new group reads the same 200,000 records of 1 KiB, which `kafka-producer-perf-test` wrote to 6 partitions. " +
			"No cache is evicted. The rate is from `fetch.nMsg.sec`, which excludes the time to join the group. " + perfTestMethod,
		systems: []string{drave, kafka}, prepare: consumerPerfTest, usesKafkaTools: true,
		metrics: []metric{rate, cpuPerGB, memory, machineCPU},
	},
	fixedRow("fixed-7", 21, 7, 100, cpuPerRequest),
	fixedRow("fixed-900", 900, 20, 50, cpuPerRequest),
	{
		name: "latency", title: "Produce latency at 2,000 records/s",
		method:  "1 KiB records without keys, 6 partitions. The latency includes franz-go's linger of up to 10 ms.",
		systems: []string{drave, kafka}, prepare: fixedRate(kibRecords, 2000, 0),
		metrics: []metric{p50.aim(1, kafka),
			p99, cores, machineCPU},
	},
	{
		name: "cloud-write", title: "Cloud profile: produce 1 KiB records", method: cloudMethod,
		systems: []string{drave, kafka, kafkaFsync}, prepare: atFullSpeed(kibRecords),
		roundTrip: time.Millisecond, flushDelay: 2 * time.Millisecond,
		metrics: []metric{rate, cpuPerGB, machineCPU},
	},
	{
		name: "cloud-latency", title: "Cloud profile: produce latency at 2,000 records/s", method: cloudMethod,
		systems: []string{drave, kafka, kafkaFsync}, prepare: fixedRate(kibRecords, 2000, 0),
		roundTrip: time.Millisecond, flushDelay: 2 * time.Millisecond,
		metrics: []metric{p50, p99, cores, flushesPerRequest, machineCPU},
	},
	{
		name: "highest-rate", title: "Highest rate at a p99 of 50 ms",
		method:  "1 KiB records without keys, 6 partitions. Each round searches the rate to within 25%, with probes of two thirds of a round.",
		systems: []string{drave, kafka}, prepare: highestRate(kibRecords, 50),
		metrics: []metric{more("records_s", "Records/s")},
	},
	{
		name: "write-100", title: "Produce 100-byte records", method: "Random values without keys, 6 partitions.",
		systems: []string{drave, kafka}, prepare: atFullSpeed(load{partitions: 6, valueBytes: 100}),
		metrics: []metric{rate, cpuPerGB, machineCPU},
	},
	{
		name: "write-json", title: "Produce 1 KiB of JSON", method: "Text that snappy compresses, without keys, 6 partitions. Bytes count before compression.",
		systems: []string{drave, kafka}, prepare: atFullSpeed(load{partitions: 6, valueBytes: 1024, isJSON: true}),
		metrics: []metric{rate, cpuPerGB, machineCPU},
	},
	{
		name: "small-batches", activity: consuming, title: "Write 100 MB of 600-byte batches, and replay them later",
		method:  smallMethod + " drave is idle for the time of `--settle` before the replay. Its device bytes include that time, in which it packs the batches.",
		systems: []string{drave, before, kafka}, prepare: settledSmallBatches,
		metrics: []metric{less("written_per_byte", "Device bytes written per byte and replica").featured(),
			more("mb_s", "Cold replay, MB/s").aim(1, kafka), less("cpu_s_gb", "Cold replay, CPU-s/GB").aim(1, kafka), deviceReads},
	},
	{
		name: "acks-1", title: "Produce 1 KiB records with `acks=1` at full speed",
		method:  leaderAckMethod + " Random values without keys, 6 partitions.",
		systems: []string{drave, kafka}, prepare: atFullSpeed(kibRecords.withLeaderAck()),
		metrics: []metric{rate, cpuPerGB, machineCPU},
	},
	{
		name: "acks-1-latency", title: "Produce latency with `acks=1` at 200 records/s",
		method:  leaderAckMethod + " 1 KiB records with unique keys, 6 partitions, `ProducerLinger(0)`.",
		systems: []string{drave, kafka}, prepare: fixedRate(noLinger.withLeaderAck(), 200, 0),
		metrics: []metric{p50, p99, cores, machineCPU},
	},
	{
		name: "move", activity: moving, title: "Move a replica of 500 MB",
		method: "A partition has large batches and two replicas. Each round evicts the page cache, and reassigns the follower to the third broker, " +
			"without a throttle. The time runs from the request until the leader reports the new replicas, and no others, as in sync.",
		systems: []string{drave, kafka}, prepare: moveReplica,
		metrics: []metric{rate, cpuPerGB, machineCPU},
	},
	{
		name: "compaction", activity: compacting, title: "Compact 300 MB with 10 records per key",
		method: "Each round writes 1 KiB records to a new partition, and then sets `cleanup.policy=compact` (`log.cleaner.backoff.ms` of 50). " +
			"No cache is evicted. The time runs until all three replicas have shrunk, and their cleaners have finished. A consumer must then read only the newest record of each key.",
		systems: []string{drave, kafka}, prepare: compaction,
		metrics: []metric{rate, cpuPerGB, machineCPU},
	},
	{
		name: "sustained", title: "30 producers for 3 minutes at the retention limit, two groups",
		method: "The producers of `many-producers` write without a pause, and two groups of one consumer read every record. Each system runs once. " +
			"The partitions start with 2 to 18 MiB, so that they free their space at different times (`retention.bytes` of 2 MiB, `segment.bytes` of 16 MiB). " +
			"The row fails unless retention deletes records and drave packs batches in the last minute. The remaining work lasts from the end of the load " +
			"until the disk is quiet for 5 s, at most for the time of `--settle` (50 s). It includes Kafka's dirty pages.",
		systems: []string{drave, before, kafka}, prepare: sustained, isSingle: true,
		metrics: []metric{more("mb_s", "Last minute, MB/s").featured().aim(2.2, kafka), more("first_mb_s", "First minute, MB/s"), less("cpu_s_gb", "Last minute, CPU-s/GB"),
			less("disk_gb", "Disk space per broker at the end, GB").aim(1.2, kafka), less("left_s", "Remaining work, s (observed for at most 50 s)").aim(5, ""),
			less("left_written_mb", "Remaining work, MB written per broker"), less("left_cpu_s", "Remaining work, CPU-s"),
			{key: "lag_mb", label: "Lag of the slower group at the end, MB"}, deleted, packed, memory, machineCPU},
	},
	{
		name: "end-to-end", title: "End-to-end latency, 100 partitions",
		method: fmt.Sprintf("The load has the shape of the OpenMessaging Benchmark. A Java producer sends 1 KiB records without keys "+
			"(`linger.ms=1`, `batch.size=131072`), and a group of two Java consumers reads them. The latency runs from when a record is due "+
			"until `poll` returns it. After %d s of warm-up, the rate doubles from %d records/s while each system leaves %d%% of the machine's CPU time unused. "+
			"`--end-to-end-rate` sets it instead. A round takes %d times as long as in other rows. The partitions start with 0.5 to 16.5 MiB "+
			"(`retention.bytes` of 512 KiB, `segment.bytes` of 16 MiB). The row fails unless drave packs batches.",
			endToEndWarmUpSeconds, endToEndRateMin, 100-endToEndMachineCPUMax, endToEndRounds),
		systems: []string{drave, kafka}, prepare: endToEnd, usesKafkaTools: true,
		metrics: []metric{p50, p99.headline().aim(1, kafka), latency("max_ms", "Maximum of a round, ms"),
			latency("all_p999_ms", "p99.9 of all rounds, ms"), latency("all_max_ms", "Maximum of all rounds, ms").featured(),
			latency("produce_p50_ms", "Produce, p50, ms"), latency("produce_p99_ms", "Produce, p99, ms"),
			cores, offeredRate, deleted, packed, machineCPU},
	},
	{
		name: "transactions", title: "Short transactions",
		method: "A transaction writes one 1 KiB record to each of 3 partitions with different leaders, and commits " +
			"(`ProducerLinger(0)`; `MetadataMinAge` and `RetryBackoffFn` of 10 ms). " +
			"The next transaction begins at once, so its time includes any wait for the previous markers. Each round runs one producer, and then 16.",
		systems: []string{drave, kafka}, prepare: shortTransactions,
		metrics: []metric{less("transaction_ms", "One producer, median duration, ms").notBehindKafka(),
			more("transactions_s", "16 producers, transactions/s").notBehindKafka(),
			cpuPerTransaction, memory, machineCPU},
	},
	{
		name: "share-group", activity: consuming, title: "A share group consumes a backlog",
		method: "In each round, 3 share consumers accept 25,000 of 50,000 waiting records of 1 KiB (`ShareMaxRecords(100)`, `FetchMaxWait(20ms)`). " +
			"The records are in batches of 16 kB in 6 partitions. No cache is evicted. The time includes the last acknowledgement.",
		systems: []string{drave, kafka}, prepare: sharedBacklog,
		metrics: []metric{more("records_s", "Records/s").notBehindKafka(), cpuPerItem, memory, machineCPU},
	},
	{
		name: "fan-out-10k", title: "10,000 records/s, 100 partitions, 3 consumers", method: fanOutMethod,
		systems: []string{drave, before}, prepare: fixedRate(keyed, 10_000, 3),
		isOptional: true,
		metrics:    []metric{cpuPerItem, p50, p99, batchesPerRecord, requestsPerRecord, memory, serialShare, machineCPU},
	},
	{
		name: "empty-fetch", title: "Empty incremental fetch of 3,000 partitions",
		method:  "One broker has the only replicas. The requests do not wait for records, and their time includes the client's.",
		systems: []string{drave, before}, prepare: emptyFetches,
		isOptional: true,
		metrics:    []metric{less("fetch_ms", "Median, ms"), less("cpu_us_fetch", "CPU µs per fetch")},
	},
	{
		name: "consume-json", title: "`drave consume --output json` and `kcat -J`",
		method:  "Each command prints 100,000 records of 200 bytes of text from a drave cluster. The CPU time is the command's own.",
		systems: []string{drave, before, kcat}, prepare: consumeAsJSON,
		isOptional: true,
		metrics:    []metric{cpuPerItem},
	},
	{
		name: "slow-link", title: "One partition, 70 ms between brokers",
		method:  "`ProducerBatchMaxBytes(16384)`, `MaxBufferedRecords(150)`. The client's window is five batches in each round trip.",
		systems: []string{drave, before}, roundTrip: farRoundTrip,
		prepare: withProducer(load{partitions: 1, valueBytes: 1024,
			options: []kgo.Opt{kgo.ProducerBatchMaxBytes(16384), kgo.MaxBufferedRecords(150)}}, windowUse(farRoundTrip)),
		isOptional: true,
		metrics:    []metric{rate, more("of_window", "% of the client's window")},
	},
	{
		name: "slow-sync", title: "Produce 1 KiB records with 5 ms flushes",
		method:  "Each round measures the throughput twice: in a new cluster whose disks take 5 ms for a flush, and in a cluster on the machine's disk.",
		systems: []string{drave, before}, prepare: slowFlushes, flushDelay: 5 * time.Millisecond, setup: &setup{}, companion: sameBinary,
		isOptional: true,
		metrics:    []metric{rate, more("of_fast_syncs", "% of the throughput without the delay")},
	},
	{
		name: "no-linger", title: "Produce latency at 200 records/s without linger", method: "1 KiB records with unique keys, 6 partitions, `ProducerLinger(0)`.",
		systems: []string{drave, before, kafka, kafkaFsync}, prepare: fixedRate(noLinger, 200, 0),
		isOptional: true,
		metrics:    []metric{p50, p99, cores, machineCPU},
	},
	{
		name: "first-write", title: "First write to a parked partition",
		method: "A new cluster has `replica.park.after.ms=1000`. After 3 s without writes, each of 20 partitions receives one record, " +
			"and then a second one (`ProducerLinger(0)`).",
		systems: []string{drave}, prepare: firstWrite, setup: &setup{flags: []string{"--replica-park-after-ms=1000"}},
		isOptional: true,
		metrics:    []metric{less("running_ms", "Second write, median, ms"), less("wake_ms", "Added to the first write, ms")},
	},
	{
		name: "idle-memory", title: "Memory of an idle replica that was busy",
		method: "New clusters write 2,000 small batches to each of 200 partitions, and are idle for the time of `--settle`. They repeat " +
			"that with a second topic. The figure is the growth of anonymous memory in the second pass, which includes any growth of caches.",
		systems: []string{drave, before}, prepare: idleMemory, isSingle: true, isOptional: true, setup: &setup{},
		metrics: []metric{less("replica_kib", "KiB per replica")},
	},
	{
		name: "100k-partitions", title: "100,000 partitions, 1% of them active",
		method: "A new cluster with the default memory budget has 100 topics of 1,000 partitions, and one topic receives records. Failover lasts from " +
			"`kill -9` of a broker until each active partition has acknowledged a record (`MetadataMinAge` and `RetryBackoffFn` of 100 ms). " +
			"The restart lasts until that broker reports the active replicas as in sync. Meanwhile, each active partition receives a record per second.",
		systems: []string{drave}, prepare: manyPartitions, isSingle: true, isOptional: true, setup: &setup{flags: []string{"--partitions-max=200000"}, hasAllMemory: true},
		metrics: []metric{less("create_s", "Creation, s"), less("broker_gb", "Resident memory per broker, GB"),
			less("idle_cores", "Idle CPU cores per broker"), less("failover_s", "Failover, s"), less("restart_s", "Restart, s")},
	},
	{
		name: "topic-creation", title: "Create a topic in a small and in a large cluster",
		method:  "New clusters create 40 topics with one replica, one at a time. The CPU time excludes the idle usage.",
		systems: []string{drave, before}, prepare: topicCreation, isSingle: true, isOptional: true, setup: &setup{},
		metrics: []metric{less("small_cpu_ms", "CPU ms per topic, beside 100 topics"), less("large_cpu_ms", "CPU ms per topic, beside 10,000 topics")},
	},
	{
		name: "tiered-write", title: "Produce with tiered storage and backup",
		method: "Each round writes 1 KiB records to 6 partitions twice, for three times as long as in other rows: to a tiered topic of a new cluster " +
			"with a bucket, and to a cluster without a bucket. The CPU time includes all uploads. " + bucketMethod,
		systems: []string{drave, before}, prepare: tieredWrites, isOptional: true, setup: withBucket, companion: sameBinary,
		metrics: []metric{rate, cpuPerGB, less("upload_s", "Wait for the last upload, s"), more("without_mb_s", "Without a bucket, MB/s"),
			less("without_cpu_s_gb", "Without a bucket, CPU-s/GB"), more("of_without", "% of the throughput without a bucket"), memory, machineCPU},
	},
	{
		name: "tiered-read", title: "Replay from the bucket",
		method:  "In each round, the brokers restart, and a consumer reads 700 MB of large batches in 6 partitions that are only in the bucket. " + bucketMethod,
		systems: []string{drave, before}, prepare: remoteReads, isOptional: true, setup: withBucket,
		metrics: []metric{rate, cpuPerGB, less("downloaded_per_byte", "Bytes downloaded per byte"), memory, machineCPU},
	},
	{
		name: "mirror", title: "A mirror catches up",
		method: "In each round, a new mirror copies 700 MB of large batches in 6 partitions from Kafka, or from drave with `--without-kafka`. " +
			"The time includes the creation of the mirror and its topic. The CPU time and the memory exclude the source.",
		systems: []string{drave, before}, prepare: mirrorCatchUp, isOptional: true, setup: &setup{}, companion: kafka,
		metrics: []metric{rate, cpuPerGB, memory, machineCPU},
	},
	followerFetchRow("follower-fetch-50", 50),
	followerFetchRow("follower-fetch-5k", 5000),
	{
		name: "growth", title: "Startup time and memory as the data grows",
		method: "Each broker of a new cluster stores 0.5 GB and then 5 GB of 16 kB batches in 1,000 partitions, and packs them. A restart lasts from " +
			"`kill -9` of all brokers until each partition has acknowledged a record. The memory and the idle CPU usage are measured after it, per broker.",
		systems: []string{drave, before}, prepare: growth, isSingle: true, isOptional: true, setup: &setup{},
		metrics: []metric{less("small_restart_s", "0.5 GB, restart, s"), less("large_restart_s", "5 GB, restart, s"),
			less("small_memory_mb", "0.5 GB, resident memory, MB"), less("large_memory_mb", "5 GB, resident memory, MB"),
			less("small_cores", "0.5 GB, idle CPU cores"), less("large_cores", "5 GB, idle CPU cores")},
	},
})
