package main

import (
	"slices"
	"testing"
)

func TestTheTargetsCompareEachWriteRowWithKafkaWithFsync(t *testing.T) {
	selected, err := selectRows("targets")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range writeRows {
		isCompared := func(r row) bool {
			return (r.name == name || r.name == name+"-fsync") && slices.Contains(r.systems, kafkaFsync)
		}
		if !slices.ContainsFunc(selected, isCompared) {
			t.Error(name)
		}
	}
	r := results{Rows: map[string]*rowResult{
		"many-producers-fsync": {Samples: map[string][]sample{drave: {{"mb_s": 19}}, kafkaFsync: {{"mb_s": 10}}}},
		"fixed-20-fsync":       {Samples: map[string][]sample{drave: {{"response_ms": 4}}, kafkaFsync: {{"response_ms": 10}}}},
	}}
	expect(t, r.targets(), true, "| 1.90× | at least 2× Kafka with fsync | **missed** |", "| 0.40× | at most 0.5× Kafka with fsync | met |")
}

func TestACopyLeavesTheTargetsOfItsRowUnchanged(t *testing.T) {
	table := withFsyncTargets([]row{{name: "tls", systems: []string{drave, kafka}, metrics: []metric{rate.aim(3, kafka)}}})
	for i, wanted := range []target{{limit: 3, versus: kafka}, {limit: 2, versus: kafkaFsync}} {
		if got := table[i].metrics[0].targets; !slices.Equal(got, []target{wanted}) {
			t.Error(table[i].name, got)
		}
	}
}
