package main

import (
	"path/filepath"
	"testing"
)

func TestTheParentCgroupIsTheNearestThatCanLimitItsChildren(t *testing.T) {
	root := t.TempDir()
	if g, err := parentCgroup(root, "0::/user/session\n"); err == nil {
		t.Error("no cgroup has the controller, but got", g)
	}
	for path, enabled := range map[string]string{"": "cpu memory", "user": "memory pids", "user/session": "pids"} {
		if err := replaceFile(filepath.Join(root, path, "cgroup.subtree_control"), []byte(enabled+"\n")); err != nil {
			t.Fatal(err)
		}
	}
	for memberships, wanted := range map[string]cgroup{
		"0::/user/session\n":                 {cgroupV2, root + "/user"},
		"0::/\n":                             {cgroupV2, root},
		"5:cpu:/\n4:memory:/job\n0::/user\n": {cgroupV1, root + "/memory/job"},
	} {
		if got, err := parentCgroup(root, memberships); got != wanted {
			t.Errorf("%q: %v, %v", memberships, got, err)
		}
	}
}

func TestThePageCacheExcludesMappedFiles(t *testing.T) {
	for version, stat := range map[cgroupVersion]string{
		cgroupV1: "cache 900\nrss 5000\nmapped_file 200\ntotal_cache 1\n",
		cgroupV2: "anon 5000\nfile 900\nfile_mapped 200\ninactive_file 1\n",
	} {
		g := cgroup{version, t.TempDir()}
		if err := replaceFile(g.dir+"/memory.stat", []byte(stat)); err != nil {
			t.Fatal(err)
		}
		if got := g.pageCacheBytes(); got != 700 {
			t.Error(version, got)
		}
	}
}
