package trine

// This file sends one request to one node, on a stream or else over HTTP, and works out what its end means: an answer, a
// refusal, a request that was certainly not executed, or one that may have been. call.go decides what follows.

import (
	"bytes"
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
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// answerBytesMax leaves room for the 2 MiB of data in an answer, however JSON escapes them. It bounds what a wrong
// server can send.
const answerBytesMax = 32 << 20

// statusClientClosed is what some proxies answer for a request that they have passed on and then cancelled.
const statusClientClosed = 499

// noSuchPath is a node's answer to an unknown path. It has no code, and other servers say the same, so it counts as a
// refusal only where the caller may have got the path wrong, or the node may be too old for it.
const noSuchPath = `{"detail":"Not Found"}`

// A reply is the end of one try. isCancelled means that the call was cancelled, as opposed to timed out.
type reply struct {
	node   *node
	asked  instant
	status int
	text   []byte
	// data has the raw payloads of an answer on a stream.
	data []byte
	// broken is set if there is no answer.
	broken      *Error
	isCancelled bool
}

// try sends the request to one node, or awaits the answer to a call that is sent already.
func (f *flight) try(callCtx context.Context, n *node, sent *streamCall) (r reply) {
	// A round-robin balancer counts probes too. With a fixed limit, the same number of them would come between any two
	// tries, which could then all go to the same frozen node.
	jitter := rand.N(2*time.Second) - time.Second
	ctx, cancel := context.WithTimeout(callCtx, f.wait+f.client.answerTime+jitter)
	defer cancel()
	if sent == nil {
		sent, r = f.send(ctx, n)
	}
	if sent != nil {
		r = sent.await(ctx)
		if r.broken != nil && callCtx.Err() == nil {
			// The answer is overdue, or the stream has ended.
			sent.stream.retire()
		}
	}
	r.isCancelled = r.broken != nil && callCtx.Err() == context.Canceled
	return r
}

// send returns a call on a stream, or else the reply to an HTTP request.
func (f *flight) send(ctx context.Context, n *node) (*streamCall, reply) {
	c := f.client
	// An open stream has a watch of its own.
	watchedCtx, unwatch := c.untilSilent(ctx, n)
	defer unwatch()
	call := f.enterLane(n, c.clock.now())
	if call != nil && !call.awaitOpened(watchedCtx) {
		if watchedCtx.Err() != nil {
			if ctx.Err() == nil {
				call.stream.retire()
			}
			return call, reply{}
		}
		call = nil
	}
	if call == nil {
		return nil, f.post(watchedCtx, n)
	}
	if watchedCtx.Err() != nil {
		call.leave()
	} else {
		call.send(ctx, &f.outgoing)
	}
	return call, reply{}
}

// enterLane returns nil if the request has to go over HTTP.
func (f *flight) enterLane(n *node, now instant) *streamCall {
	if f.streamLane == noLane {
		return nil
	}
	call := f.client.enterLane(n, f.streamLane, now)
	if call != nil {
		f.lastStream.Store(call.stream)
	}
	return call
}

// connections returns the pool for an HTTP request. Leases have their own, because a flood takes every idle connection,
// and opening one takes seconds in a process that is busy. An acquire leaves a connection there for the first renewal.
func (f *flight) connections() *http.Client {
	if f.streamLane == laneLeases {
		return f.client.leaseHTTP
	}
	return f.client.http
}

func (f *flight) post(ctx context.Context, n *node) reply {
	if ctx.Err() != nil || (f.outgoing.complete != nil && !f.outgoing.complete()) {
		return reply{node: n, broken: unanswered(n, nil, false)}
	}
	header := f.client.header()
	for _, trace := range f.outgoing.trace {
		header.Set(trace[0], trace[1])
	}
	// A request that has got no connection was certainly not executed. If net/http asks for a second one, it has written
	// nothing to the first.
	var isConnected atomic.Bool
	traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { isConnected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { isConnected.Store(true) },
	})
	asked := f.client.clock.now()
	status, text, err := f.client.exchange(traced, f.connections(), n, http.MethodPost, "/v1/"+f.outgoing.route, header, f.outgoing.body.Inline())
	if err == nil {
		return reply{node: n, asked: asked, status: status, text: text}
	}
	isTLSFault := isTLSFault(err)
	if ctx.Err() != nil {
		err = nil
	}
	failure := unanswered(n, err, isConnected.Load() && !isTLSFault)
	failure.isTLSFault = isTLSFault
	return reply{node: n, broken: failure}
}

// unanswered returns the failure of a try without an answer. The cause is nil if the client has given up.
func unanswered(n *node, cause error, isSent bool) *Error {
	failure := &Error{Code: ErrUnreachable, Detail: "no answer from " + n.url, Outcome: NotDone}
	if cause != nil {
		failure.Detail += ": " + cause.Error()
		failure.causes = []error{cause}
	}
	if isSent {
		failure.Outcome = Unknown
	}
	return failure
}

// read decodes a reply into the answer. Only a node can refuse: a proxy that restarts may answer with any status.
func (r reply) read(route string, answer any) *Error {
	if r.broken != nil {
		return r.broken
	}
	if r.status == http.StatusOK {
		if r.decodeAnswer(route, answer) {
			return nil
		}
	} else if failure := r.decodeFailure(); failure != nil {
		if _, isOwnRoute := routes[route]; isOwnRoute || r.status != http.StatusNotFound || failure.Code != "UnknownCommand" {
			return failure
		}
		// This is how a stream says that the route of [Client.Do] does not exist.
		r.text = []byte(noSuchPath)
	}
	return r.foreignError(route)
}

// decodeAnswer tells whether the text is a node's answer. The answer may be nil.
func (r reply) decodeAnswer(route string, answer any) bool {
	member := routes[route].member
	if member != "" && !bytes.Contains(r.text, []byte(`"`+member+`"`)) {
		return false
	}
	switch answer := answer.(type) {
	case nil:
		return json.Valid(r.text)
	case answerWithPayloads:
		return json.Unmarshal(r.text, answer) == nil && fillPayloads(answer, r.data)
	case usersAnswer:
		return newDecoder(r.text).Decode(answer.pointer) == nil
	}
	return json.Unmarshal(r.text, answer) == nil
}

// A usersAnswer is an answer of [Client.Do], which may have numbers in interfaces.
type usersAnswer struct{ pointer any }

// decodeFailure returns nil unless the text is a node's error.
func (r reply) decodeFailure() *Error {
	var failure Error
	if err := json.Unmarshal(r.text, &failure); err != nil || failure.Code == "" || failure.Outcome == "" {
		return nil
	}
	return failure.normalized()
}

// foreignError returns the error for the answer of a proxy or another program.
func (r reply) foreignError(route string) *Error {
	detail := fmt.Sprintf("%s/v1/%s answers with %d and %.200q, which is not the answer of a node", r.node.url, route, r.status, r.text)
	_, isOwnRoute := routes[route]
	isNoSuchPath := string(bytes.TrimSpace(r.text)) == noSuchPath
	mayBeWrongPath := !isOwnRoute || strings.HasSuffix(r.node.url, "/v1")
	// A proxy may answer with these after it has passed the request on. With any other 3xx or 4xx, it has not.
	isInterrupted := r.status == http.StatusRequestTimeout || r.status == statusClientClosed
	switch {
	case isNoSuchPath && mayBeWrongPath:
		detail = fmt.Sprintf("%s/v1/%s does not exist; check the route, and give the address without /v1", r.node.url, route)
		return &Error{Code: ErrUnreachable, Outcome: Refused, Detail: detail, isNoSuchRoute: true}
	case isNoSuchPath && slices.Contains(newRoutes, route):
		detail = fmt.Sprintf("%s lacks /v1/%s, and this package needs Trine 0.5.0 at feature level 6; %s", r.node.url, route, upgradeAdvice)
		return &Error{Code: ErrInvalidArgument, Outcome: Refused, Hint: hintNeedsLevel, Detail: detail, isNoSuchRoute: true}
	case r.status == http.StatusRequestEntityTooLarge:
		return &Error{Code: ErrTooLarge, Outcome: Refused, Detail: detail + "; raise the proxy's limit on request bodies"}
	case r.status >= 300 && r.status < 500 && !isInterrupted:
		return &Error{Code: ErrUnreachable, Outcome: NotDone, Detail: detail + "; check the address"}
	}
	return &Error{Code: ErrUnreachable, Outcome: Unknown, Detail: detail}
}

func (c *Client) header() http.Header {
	header := http.Header{"Content-Type": {"application/json"}}
	if c.config.Token != "" {
		header.Set("Authorization", "Bearer "+c.config.Token)
	}
	return header
}

// request notes that the node has answered. The caller closes the body of the response.
func (c *Client) request(ctx context.Context, via *http.Client, n *node, method, path string, header http.Header, body []byte) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, method, n.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = header
	response, err := via.Do(request)
	if err != nil {
		return nil, err
	}
	n.heard.Store(present(c.clock.now()))
	n.mayBeDown.Store(response.StatusCode >= http.StatusInternalServerError)
	return response, nil
}

func (c *Client) exchange(ctx context.Context, via *http.Client, n *node, method, path string, header http.Header, body []byte) (status int, text []byte, err error) {
	response, err := c.request(ctx, via, n, method, path, header, body)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	text, err = io.ReadAll(io.LimitReader(response.Body, answerBytesMax))
	return response.StatusCode, text, err
}

// isTLSFault tells whether one side has refused the other's TLS.
func isTLSFault(err error) bool {
	isUntrusted := errors.As(err, new(*tls.CertificateVerificationError))
	isNotTLS := errors.As(err, new(tls.RecordHeaderError)) || errors.Is(err, http.ErrSchemeMismatch)
	// This is how crypto/tls reports an alert of the other side.
	var opErr *net.OpError
	isAlert := errors.As(err, &opErr) && opErr.Op == "remote error"
	return isUntrusted || isNotTLS || isAlert
}
