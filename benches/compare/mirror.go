// The load that measures a mirror.

package main

import (
	"fmt"
	"os/exec"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
)

// mirrorCatchUp fills a topic of the companion. Each round copies that topic with a new mirror.
func mirrorCatchUp(s *side) (round, error) {
	source, err := s.companion.filled(largeBatches, 700e6)
	mirror := func(arguments ...string) error {
		command := exec.CommandContext(s.ctx, s.binary(s.system), append([]string{"mirror"}, append(arguments, "--bootstrap", s.addresses[0])...)...)
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("drave mirror %s: %w: %s", arguments[0], err, output)
		}
		return nil
	}
	return func() (sample, error) {
		m := s.meter()
		if err := mirror("create", "bench", "--from", strings.Join(source.addresses, ","), "--topics", source.name); err != nil {
			return nil, err
		}
		err := eventually(s.ctx, func() error {
			var copied int64
			offsets, err := s.admin.ListEndOffsets(s.ctx, source.name)
			offsets.Each(func(it kadm.ListedOffset) { copied += max(0, it.Offset) })
			if err == nil && copied != source.records.Load() {
				err = fmt.Errorf("the mirror has copied %d of %d records", copied, source.records.Load())
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		return m.perByte(source.storedBytes()), mirror("delete", "bench", "--delete-topics", "--yes")
	}, err
}
