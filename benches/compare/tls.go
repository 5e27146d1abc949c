// The certificates of the brokers' TLS listeners, and the load that uses them.

package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// keystore returns the file with the key and the certificate that all brokers share.
func (b *bench) keystore() string { return filepath.Join(b.dir, "broker-1.pem") }

func (b *bench) createCertificates() error {
	for _, arguments := range [][]string{{"cert", "ca", "--out", b.dir}, {"cert", "broker", "--ca", b.dir, "--id", "1", "--name", "127.0.0.1"}} {
		if output, err := exec.Command(b.drave, arguments...).CombinedOutput(); err != nil {
			return fmt.Errorf("creating certificates with %s: %w: %s", b.drave, err, output)
		}
	}
	return nil
}

// overTLS prepares rounds that produce at full speed, and then consume the same records.
func overTLS(s *side) (round, error) {
	ca, err := os.ReadFile(filepath.Join(s.bench.dir, "ca.pem"))
	if err != nil {
		return nil, err
	}
	s.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	s.tls.RootCAs.AppendCertsFromPEM(ca)
	p, err := s.newProducer(kibRecords)
	if err != nil {
		return nil, err
	}
	next, read := make([]int64, p.partitions), int64(0)
	return func() (sample, error) {
		measured, err := throughput(p)
		if err != nil {
			return nil, err
		}
		m := p.meter()
		c, err := p.newConsumerAt(next)
		var duration time.Duration
		if err == nil {
			duration, err = c.readAndClose(p.records.Load()-read, p.load.valueBytes)
		}
		if err != nil {
			return nil, err
		}
		next, read = c.next, p.records.Load()
		bytes := float64(c.read.Load()) * float64(p.load.valueBytes)
		measured["read_mb_s"], measured["read_cpu_s_gb"] = bytes/1e6/duration.Seconds(), m.cpuSeconds()/(bytes/1e9)
		return measured, nil
	}, nil
}
