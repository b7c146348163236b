package trine

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

const (
	// answerTime is a node's deadline of 5 s, and a little more.
	answerTime = 7 * time.Second
	// longPoll is the wait of one request for a result, a change or a fill.
	longPoll = 20 * time.Second
	// A node that has said nothing for quietTime while a request waits is probed, and has probeTime to answer.
	quietTime, probeTime = 2 * time.Second, 4 * time.Second
	// answerBytesMax is above the 2 MiB of an answer in their longest form, and bounds what a wrong server can send.
	answerBytesMax = 32 << 20
	// requestBytesMax is a node's limit. The node hangs up on a larger request, which looks like an outage without end.
	requestBytesMax = 3<<20 + 64<<10
)

type node struct {
	url  string
	next *node
	// answers counts the node's signs of life.
	answers atomic.Uint64
}

// A call is a request with the rules for repeating it.
type call struct {
	route   string
	request any
	// wait is how long the node may hold the request back.
	wait time.Duration
	// once forbids a repetition after a try that may have been executed.
	once bool
	// patient goes on trying until the context ends, and not only for Config.Timeout.
	patient bool
	// patience is the time for the first try, by default answerTime. It doubles with each try, up to that default.
	patience time.Duration
	// retrying learns of each try that is repeated.
	retrying func(*Error)
}

// noteUnknown returns a flag that tells whether a try before the last may have been executed.
func (c *call) noteUnknown() *bool {
	mayBeDone := false
	c.retrying = func(err *Error) { mayBeDone = mayBeDone || err.Outcome == Unknown }
	return &mayBeDone
}

// do asks one node after the other, until one answers or refuses, or the time is over.
func (c *Client) do(ctx context.Context, call call, answer any) error {
	body, err := marshal(call.request)
	if err != nil {
		return err
	}
	if len(body) > requestBytesMax {
		detail := fmt.Sprintf("the request has %d bytes, and the limit is %d", len(body), requestBytesMax)
		return &Error{Code: ErrTooLarge, Detail: detail, Outcome: Refused}
	}
	caller, isWaiting := ctx, true
	if !call.patient {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, call.wait+c.config.Timeout)
		defer cancel()
	}
	failure := &Error{Code: ErrUnreachable, Detail: "no node was asked", Outcome: NotDone}
	patience, pause := cmp.Or(call.patience, answerTime), 10*time.Millisecond
	mayBeDone, misconfigured := false, 0
	for ctx.Err() == nil {
		n := c.current.Load()
		if failure = c.try(ctx, n, call.route, body, call.wait+min(patience, answerTime), answer); failure == nil {
			return nil
		}
		if misconfigured++; !failure.isMisconfigured {
			misconfigured = 0
		} else if misconfigured >= len(c.nodes) {
			failure.Outcome = Refused
		}
		if failure.Outcome == Refused || failure.Code == ErrQueueFull {
			// The refusal of a repetition says nothing about the try before.
			if mayBeDone && !call.patient {
				failure.Outcome = Unknown
			}
			return failure
		}
		mayBeDone, isWaiting = mayBeDone || failure.Outcome == Unknown, ctx.Err() != nil && failure.Outcome == Unknown
		// A caller whose deadlines are short would otherwise never leave a silent node.
		if !errors.Is(ctx.Err(), context.Canceled) {
			c.current.CompareAndSwap(n, n.next)
		}
		if mayBeDone && call.once {
			break
		}
		if call.retrying != nil && ctx.Err() == nil {
			call.retrying(failure)
		}
		patience, pause = min(2*patience, answerTime), min(2*pause, time.Second)
		sleep(ctx, max(fromMs(failure.RetryAfterMs), pause/2+rand.N(pause/2)))
	}
	if call.wait > 0 && isWaiting && caller.Err() != nil {
		if cause := context.Cause(caller); cause != caller.Err() {
			return fmt.Errorf("%w: %w", caller.Err(), cause)
		}
		return caller.Err()
	} else if mayBeDone {
		failure.Outcome = Unknown
	}
	if ctx.Err() != nil {
		failure.causes = append(failure.causes, ctx.Err(), context.Cause(ctx))
		failure.Detail = fmt.Sprintf("%v; the last try: %s", context.Cause(ctx), failure.Detail)
	}
	return failure
}

// try sends a request to one node.
func (c *Client) try(ctx context.Context, n *node, route string, body []byte, limit time.Duration, answer any) *Error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	heard := n.answers.Load()
	watchdog := time.AfterFunc(quietTime, func() { c.watch(ctx, cancel, n, heard) })
	defer watchdog.Stop()

	// Go asks for a second connection only if it has written nothing to the first.
	var isConnected atomic.Bool
	status, text, err := c.post(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { isConnected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { isConnected.Store(true) },
	}), n, route, body)
	if err != nil {
		failure := &Error{Code: ErrUnreachable, Detail: err.Error(), Outcome: NotDone, isMisconfigured: isTLSFault(err)}
		if ctx.Err() != nil {
			failure.Detail = "no answer from " + n.url
		} else {
			failure.causes = []error{err}
		}
		if isConnected.Load() && !failure.isMisconfigured {
			failure.Outcome = Unknown
		}
		return failure
	}
	var problem Error
	if status == http.StatusOK && (answer == nil && json.Valid(text) || newDecoder(text).Decode(answer) == nil) {
		return nil
	} else if status != http.StatusOK && json.Unmarshal(text, &problem) == nil && problem.Outcome != "" {
		return &problem
	}
	failure := &Error{Code: ErrUnreachable, Outcome: Unknown}
	failure.Detail = fmt.Sprintf("%s/v1/%s answers with %d and %.200q, which is not the answer of a node", n.url, route, status, text)
	if status >= 300 && status < 500 {
		failure.Outcome = NotDone
		failure.isMisconfigured = status != http.StatusRequestTimeout && status != http.StatusTooManyRequests
	}
	return failure
}

// watch ends a request if its node has gone silent, which a long wait would hide.
func (c *Client) watch(ctx context.Context, giveUp func(), n *node, heard uint64) {
	for ctx.Err() == nil {
		if n.answers.Load() == heard {
			probe, cancel := context.WithTimeout(ctx, probeTime)
			_, _, _ = c.post(probe, n, "access/show", []byte("{}"))
			// A node that refuses new connections is not silent: its old ones are answered or closed.
			if probe.Err() != nil && n.answers.Load() == heard {
				giveUp()
			}
			cancel()
		}
		heard = n.answers.Load()
		sleep(ctx, quietTime)
	}
}

func (c *Client) post(ctx context.Context, n *node, route string, body []byte) (status int, text []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, n.url+"/v1/"+route, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if c.config.Token != "" {
		request.Header.Set("Authorization", "Bearer "+c.config.Token)
	}
	switch route {
	case "queue/send", "queue/send-batch", "queue/step", "queue/join":
		c.addTrace(ctx, request.Header)
	}
	response, err := c.http.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	n.answers.Add(1)
	text, err = io.ReadAll(io.LimitReader(response.Body, answerBytesMax))
	return response.StatusCode, text, err
}

// isTLSFault tells whether one side has refused the other's TLS.
func isTLSFault(err error) bool {
	var alert *net.OpError
	return errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(tls.RecordHeaderError)) ||
		errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, &alert) && alert.Op == "remote error"
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
