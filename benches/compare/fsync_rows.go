// Compares each write row with Kafka at equal durability.

package main

import "slices"

// The end-to-end row is missing, because its slowest system sets its rate.
var writeRows = []string{
	"write-1k", "fixed-1", "fixed-20", "fan-out-2k", "many-producers", "retention", "tls", "producer-perf-test",
	"fixed-7", "fixed-900", "latency", "cloud-write", "cloud-latency", "highest-rate", "write-100", "write-json",
	"acks-1", "acks-1-latency", "sustained", "transactions", "no-linger",
}

// withFsyncTargets gives each write row a target against Kafka with fsync. A row that lacks that
// system is followed by an optional copy that has it. In the same row, the partitions and consumers
// of Kafka with fsync would add to the CPU time of Kafka without it, because both share a cluster.
func withFsyncTargets(table []row) (all []row) {
	for _, r := range table {
		switch {
		case !slices.Contains(writeRows, r.name):
			all = append(all, r)
		case slices.Contains(r.systems, kafkaFsync):
			all = append(all, r.withFsyncTarget())
		default:
			all = append(all, r, r.fsyncCopy().withFsyncTarget())
		}
	}
	return all
}

func (r row) fsyncCopy() row {
	r.method = "The load of `" + r.name + "`. Kafka's topic has `flush.messages=1`."
	r.name += "-fsync"
	r.title += ", Kafka with fsync"
	r.systems = []string{drave, kafkaFsync}
	r.isOptional = true
	r.metrics = slices.Clone(r.metrics)
	for i := range r.metrics {
		r.metrics[i].targets = nil
		r.metrics[i].isFeatured = false
		r.metrics[i].isHeadline = false
	}
	return r
}

// withFsyncTarget asks for twice the rate or half the latency, whichever the row lists first.
func (r row) withFsyncTarget() row {
	limits := map[string]float64{"throughput": 2, "latency": 0.5}
	first := slices.IndexFunc(r.metrics, func(m metric) bool { return limits[m.quantity()] != 0 })
	r.metrics = slices.Clone(r.metrics)
	r.metrics[first] = r.metrics[first].aim(limits[r.metrics[first].quantity()], kafkaFsync)
	return r
}
