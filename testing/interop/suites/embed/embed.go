// Package embed takes the place of etcd's embedded server in Kubernetes' storage tests. It launches
// the program named etcd on PATH, so the test binary contains no server of its own.
//
// It has only the items that those tests use: a test that sets another option does not compile.
package embed

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"sync/atomic"
	"time"
)

// Config describes a cluster of one member, with one URL of each kind.
type Config struct {
	Name, Dir, InitialCluster               string
	ListenClientUrls, AdvertiseClientUrls   []url.URL
	ListenPeerUrls, AdvertisePeerUrls       []url.URL
	ExperimentalWatchProgressNotifyInterval time.Duration
	ClientTLSInfo                           plaintext

	// These have no effect: the server always syncs, and logs to the test's output.
	UnsafeNoFsync    bool
	ZapLoggerBuilder any
}

type plaintext struct{}

func (plaintext) ClientConfig() (*tls.Config, error) { return nil, nil }

func NewConfig() *Config { return &Config{Name: "default"} }

func NewZapLoggerBuilder(any) any { return nil }

func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

// Process is a running server. It also plays the parts of the inner server and of its cluster.
type Process struct {
	Server *Process

	command  *exec.Cmd
	endpoint string
	stopping atomic.Bool
	// Receives an error if the server exits by itself. Closed after any exit.
	exit chan error
}

// StartEtcd returns when the server is healthy or has exited. The test's time limit bounds the wait.
func StartEtcd(c *Config) (*Process, error) {
	p := &Process{endpoint: c.AdvertiseClientUrls[0].String(), exit: make(chan error, 1)}
	p.Server = p
	args := []string{
		"--name", c.Name,
		"--data-dir", c.Dir,
		"--initial-cluster", c.InitialCluster,
		"--listen-client-urls", c.ListenClientUrls[0].String(),
		"--advertise-client-urls", p.endpoint,
		"--listen-peer-urls", c.ListenPeerUrls[0].String(),
		"--initial-advertise-peer-urls", c.AdvertisePeerUrls[0].String(),
	}
	if interval := c.ExperimentalWatchProgressNotifyInterval; interval != 0 {
		args = append(args, "--experimental-watch-progress-notify-interval", interval.String())
	}
	p.command = exec.Command("etcd", args...)
	p.command.Stdout, p.command.Stderr = os.Stdout, os.Stderr
	if err := p.command.Start(); err != nil {
		return nil, err
	}
	go func() {
		defer close(p.exit)
		if err := p.command.Wait(); !p.stopping.Load() {
			p.exit <- fmt.Errorf("the server exited: %v", err)
		}
	}()
	for !p.healthy() {
		select {
		case err := <-p.exit:
			return nil, err
		case <-time.After(20 * time.Millisecond):
		}
	}
	return p, nil
}

func (p *Process) healthy() bool {
	response, err := http.Get(p.endpoint + "/health")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// Close kills the server and waits for its exit.
func (p *Process) Close() {
	p.stopping.Store(true)
	_ = p.command.Process.Kill() // It may have exited already.
	<-p.exit
}

func (p *Process) ReadyNotify() <-chan time.Time { return time.After(0) }
func (p *Process) Stop()                         { p.Close() }
func (p *Process) Err() <-chan error             { return p.exit }
func (p *Process) Cluster() *Process             { return p }
func (p *Process) ClientURLs() []string          { return []string{p.endpoint} }
