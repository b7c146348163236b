// Package trine is the client of Trine: typed tasks with a worker, fenced locks, and the cache.
//
// A [Client] calls the REST API of the nodes, and asks the next node if one fails. A [Task] is sent with a client
// and run by a [Worker]; [Step] makes a part of a job durable. [Client.WithLock] and [Client.Lead] run a function
// under a lock, and [Cache] reads, writes and watches keys. [Near] reads them from the memory of the process. The package
// trinetest runs tasks in tests.
//
// The context of a job or a lock ends before the cluster can give either to somebody else. A process can still pause
// between a check and a write, so only a token protects a write: see [Guard].
package trine

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

// Config has the settings of a [Client]. All are optional.
type Config struct {
	// URLs has the HTTP address of each node. The default is TRINE_URLS, with commas, or else the nodes of `trine up`.
	URLs []string
	// Token names an identity of the access file. The default is TRINE_TOKEN.
	Token string
	// TLS applies to https addresses. The default is [LoadTLS] of TRINE_TLS_DIR, or else the system's CAs.
	TLS *tls.Config
	// Timeout is how long a call that does not wait goes on trying, by default 30 s. Keep the time below the
	// deduplication window of the queues, which keeps a repeated send from doubling a job.
	//
	// Result, Events, Changed, Lock, the worker, and a watch that has begun ignore Timeout, and keep retrying through an
	// outage until their context is done. They log a warning once they have failed for 4 seconds. If the context ends
	// during a long poll, the call returns the context's error.
	Timeout time.Duration
	// NearBytes is the most memory for the copies of [Client.Near], by default 64 MiB. With -1, it keeps none.
	NearBytes int
	// Logger gets warnings, such as the failures of jobs, and of requests that are repeated without a time limit. The
	// default is [slog.Default].
	Logger *slog.Logger
	// InjectTrace writes the traceparent and tracestate of a context into the headers of a job that is sent. The
	// job goes without them if they do not fit. A panic of this hook or the next is logged, and fails no send.
	InjectTrace func(ctx context.Context, headers map[string]string)
	// StartSpan begins a span around each send of a task, and around the function of each [Step] that is not replayed.
	// It returns a child of the context, and a function that ends the span with the error of the work, if any.
	StartSpan func(ctx context.Context, span Span) (context.Context, func(error))
}

// A Client is the connection to a cluster. Any number of goroutines may share one.
//
// Concurrent calls share a few connections to a node, and concurrent sends and puts share requests. The client has up to
// 128 requests with sends to one queue in flight, and 192 to all queues, which take turns. Beside them, it has up to 128
// with cache writes, and 128 acquires and receives that do not wait. Further calls of these kinds wait in the client.
// One that still waits when its context ends, or shortly before its deadline, fails with [ErrTooManyInFlight] and has
// not been executed. No other call waits for them.
type Client struct {
	// Cache reads and writes keys.
	Cache Cache
	// Near reads keys from copies in this process.
	Near Near

	config    Config
	clock     clock
	http      *http.Client
	leaseHTTP *http.Client
	nodes     []*node
	// These limits decide when a node counts as frozen, which makes the outcome of a write unknown. A node on a loaded
	// machine exceeds them, so the tests of this package raise them. Those in protocol/conformance do not.
	answerTime, probeTime, outageTime, fetchTime time.Duration
	silentTicks                                  int
	// current is the node at which a call begins.
	current atomic.Pointer[node]
	// isUnsure makes calls search for a running node first. It is set from a failure until a node that was found has
	// served a request.
	isUnsure atomic.Bool
	// wasServed is set once any request has succeeded.
	wasServed     atomic.Bool
	outage        outage
	outageWarning throttle
	tracerWarning throttle
	unreleased    unreleased
	dedup         dedupStreams
	newWork       newWork
	sends         joiner[*wire.BatchJob]
	puts          joiner[*wire.PutStep]
	results       *resultWaits
}

// NewClient checks the settings. The first call connects.
func NewClient(config Config) (*Client, error) {
	if len(config.URLs) == 0 {
		local := "http://127.0.0.1:8000,http://127.0.0.1:8001,http://127.0.0.1:8002"
		config.URLs = strings.Split(cmp.Or(os.Getenv("TRINE_URLS"), local), ",")
	}
	if path := os.Getenv("TRINE_TLS_DIR"); config.TLS == nil && path != "" {
		loaded, err := LoadTLS(path)
		if err != nil {
			return nil, err
		}
		config.TLS = loaded
	}
	config.Token = strings.TrimSpace(cmp.Or(config.Token, os.Getenv("TRINE_TOKEN")))
	if !isPrintable(config.Token) {
		return nil, invalid("the token has a line break or another character that no token has")
	}
	if config.Timeout < 0 {
		return nil, invalid("Timeout is %v; give a positive time, or 0 for the default", config.Timeout)
	}
	if config.NearBytes < -1 {
		return nil, invalid("NearBytes is %d; give a size in bytes, 0 for the default, or -1 for no copies", config.NearBytes)
	}
	config.NearBytes = cmp.Or(config.NearBytes, nearBytesDefault)
	config.Timeout = cmp.Or(config.Timeout, 30*time.Second)
	config.Logger = cmp.Or(config.Logger, slog.Default())

	c := &Client{config: config, clock: realClock, http: newHTTP(config.TLS), leaseHTTP: newHTTP(config.TLS)}
	c.answerTime, c.probeTime, c.silentTicks = answerTime, probeTime, silentTicks
	c.outageTime = min(outageTime, config.Timeout)
	c.dedup.clock = &c.clock
	c.fetchTime = overlapTimeMax
	c.Cache = Cache{c}
	c.Near = Near{&near{client: c}}
	c.sends.client, c.sends.request = c, c.joinedSends
	c.puts.client, c.puts.request, c.puts.conflict = c, joinedPuts, haveSameKey
	c.results = newResultWaits(c)
	for _, address := range config.URLs {
		address = strings.TrimRight(strings.TrimSpace(address), "/")
		if !isNodeURL(address) {
			return nil, invalid("address %d is not of the form http://HOST:PORT or https://HOST:PORT", len(c.nodes)+1)
		}
		c.nodes = append(c.nodes, &node{url: address})
	}
	for i, n := range c.nodes {
		n.next = c.nodes[(i+1)%len(c.nodes)]
	}
	c.current.Store(c.nodes[0])
	return c, nil
}

// isNodeURL accepts an HTTP address without a user, a query or a fragment.
func isNodeURL(address string) bool {
	u, err := url.Parse(address)
	if err != nil {
		return false
	}
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	return isHTTP && u.Host != "" && !strings.ContainsAny(address, "?#@")
}

func newHTTP(config *tls.Config) *http.Client {
	return &http.Client{
		// Go would follow most redirects with a GET.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			Proxy:               http.ProxyFromEnvironment,
			DialContext:         (&net.Dialer{Timeout: answerTime}).DialContext,
			TLSClientConfig:     config,
			TLSHandshakeTimeout: answerTime,
			MaxIdleConnsPerHost: idleConnectionsMax,
			// A node closes an idle connection after 75 s, and a request that crosses that has an unknown outcome.
			IdleConnTimeout: time.Minute,
		},
	}
}

// Close closes the idle connections, and drops the copies of [Client.Near]. Calls that are under way go on.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
	c.leaseHTTP.CloseIdleConnections()
	for _, n := range c.nodes {
		n.lanes.retireAll()
	}
}

// Do calls a route that has no method of its own, such as "queue/declare". The request and the answer are values for
// encoding/json, and the answer may be nil. A request that may have been executed is not repeated.
func (c *Client) Do(ctx context.Context, route string, request, answer any) error {
	if answer != nil {
		answer = usersAnswer{answer}
	}
	return c.do(ctx, call{request: rawRequest{route, request}, once: true}, answer)
}

// LoadTLS reads a file of `trine cert client`, a file with only the CA's certificate, or a directory with
// ca.crt, tls.crt and tls.key.
func LoadTLS(path string) (*tls.Config, error) {
	caFile := path
	certFile := path
	keyFile := path
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		caFile = filepath.Join(path, "ca.crt")
		certFile = filepath.Join(path, "tls.crt")
		keyFile = filepath.Join(path, "tls.key")
	}
	ca, err := os.ReadFile(caFile)
	if err != nil {
		return nil, fmt.Errorf("trine: cannot read the certificates: %w", err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(ca) {
		return nil, invalid("%s has no certificate in PEM", caFile)
	}
	// Without a key, the client shows no certificate. Any other error of the file is reported below.
	key, err := os.ReadFile(keyFile)
	isMissing := errors.Is(err, os.ErrNotExist)
	hasNoKey := err == nil && !strings.Contains(string(key), "PRIVATE KEY")
	if isMissing || hasNoKey {
		return config, nil
	}
	// Each new connection reads the files, so a renewed certificate needs no restart.
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		pair, err := tls.LoadX509KeyPair(certFile, keyFile)
		return &pair, err
	}
	if _, err := config.GetClientCertificate(nil); err != nil {
		return nil, fmt.Errorf("trine: cannot read the certificate in %s: %w", path, err)
	}
	return config, nil
}

func isPrintable(header string) bool {
	return !strings.ContainsFunc(header, func(r rune) bool { return r < ' ' || r > '~' })
}
