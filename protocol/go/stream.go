package trine

// This file carries many calls on one connection, a call stream (protocol/docs/http-stream.md). lanes.go opens streams
// and chooses among them. stream_loops.go does the reading and writing, so a call needs no goroutine.
//
//	opening --> open --> retired --> closed
//
// A call first enters a stream, in any state but closed, and is sent once the stream is open and has room. Only from
// then on may it have been executed. A retired stream gets no new calls from its lane, and closes with its last answer.
// Each call that has entered gets exactly one reply, unless it leaves first.

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// streamCallsMax is a little below the 1,024 unanswered calls that a node accepts.
	streamCallsMax = 1000
	// Once unwrittenBytesMax wait for the writer, further calls wait for room. A single one of up to smallCallBytes never
	// waits: streamCallsMax bounds those.
	unwrittenBytesMax = 512 << 10
	smallCallBytes    = 1 << 10
	// A call above largeCallBytes would hold up those behind it.
	largeCallBytes  = 64 << 10
	readBufferBytes = 32 << 10
	// idleStreamTime is well below the 75 s after which a node closes a stream. A call that crosses that has an unknown
	// outcome.
	idleStreamTime = 30 * time.Second
)

var (
	errStreamSilent  = errors.New("the stream is silent")
	errStreamClosing = errors.New("the node closes the stream")
	errStreamUnused  = errors.New("the stream is no longer used")
)

type stream struct {
	client *Client
	node   *node
	// copies is nil unless this is the stream of the client-side cache.
	copies *copyStore
	// opened is closed when the upgrade has succeeded, and closed when the stream has ended or the upgrade has failed.
	opened, closed chan struct{}
	// hasOutput wakes the writer, and hasRoom the call that holds turn. The other calls without room wait in turn's line.
	hasOutput, hasRoom, turn chan struct{}
	// reads counts the reads that have brought bytes.
	reads atomic.Uint64

	mutex sync.Mutex
	// connection is nil until the stream is open.
	connection io.ReadWriteCloser
	calls      map[uint32]*streamCall
	lastID     uint32
	unwritten  []byte
	// heard is when the node has last sent something, or when the stream was made.
	heard     instant
	isWatched bool
	stopIdle  func() bool
	isRetired bool
	// isClosing means that the node has sent its closing frame or hung up, so even a call that has entered is not sent.
	isClosing bool
	isClosed  bool
}

// A streamCall is one try on a stream. The stream's mutex guards the fields after replies.
type streamCall struct {
	stream  *stream
	id      uint32
	replies chan reply
	// request is set once the call is sent, and asked is the time just before that.
	request *outgoing
	asked   instant
	isLarge bool
	// isAbandoned means that the call was sent, and that nobody awaits its answer.
	isAbandoned bool
}

func newStream(c *Client, n *node) *stream {
	return &stream{
		client:    c,
		node:      n,
		opened:    make(chan struct{}),
		closed:    make(chan struct{}),
		hasOutput: make(chan struct{}, 1),
		hasRoom:   make(chan struct{}, 1),
		turn:      make(chan struct{}, 1),
		calls:     map[uint32]*streamCall{},
		heard:     c.clock.now(),
	}
}

// start begins to use the connection of an upgrade.
func (s *stream) start(connection io.ReadWriteCloser) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.isClosed {
		go connection.Close()
		return
	}
	s.connection = connection
	close(s.opened)
	go s.readLoop()
	go s.writeLoop()
	s.startWatch()
}

// enter returns nil if the stream takes no new calls. It retires a stream that is full, or may have been closed by its
// node while this process was frozen.
func (s *stream) enter(now instant) *streamCall {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.calls) >= streamCallsMax || now.after(s.heard) > idleStreamTime {
		s.retireLocked()
	}
	if s.isRetired {
		return nil
	}
	return s.newCall()
}

// newCall needs the mutex.
func (s *stream) newCall() *streamCall {
	s.lastID++
	for s.calls[s.lastID] != nil {
		s.lastID++
	}
	call := &streamCall{stream: s, id: s.lastID, replies: make(chan reply, 1)}
	s.calls[call.id] = call
	return call
}

// ask sends a small request on this open stream, even if that is retired. It returns nil if the stream has closed.
func (s *stream) ask(request *outgoing) *streamCall {
	now := s.client.clock.now()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.isClosed {
		return nil
	}
	call := s.newCall()
	s.write(call, request, now)
	return call
}

// trySend returns false if the call would have to wait, or is no longer wanted. Otherwise it is sent, or has its reply.
func (call *streamCall) trySend(request *outgoing, now instant, hasTurn bool) bool {
	s := call.stream
	s.mutex.Lock()
	defer s.mutex.Unlock()
	isNext := hasTurn || len(s.turn) == 0
	isSmall := request.complete == nil && request.body.RawBytes() <= smallCallBytes
	hasRoom := isSmall || (isNext && len(s.unwritten) < unwrittenBytesMax)
	// A batch takes its calls only now. If it waited for room after that, it could write a put whose caller has given up
	// meanwhile, and undo the next put of that caller.
	if request.complete != nil && hasRoom && !s.isClosed && !s.isClosing {
		s.mutex.Unlock()
		isWanted := request.complete()
		s.mutex.Lock()
		if !isWanted {
			return false
		}
	}
	switch {
	case s.isClosed:
	case s.isClosing:
		s.remove(call)
		call.fail(errStreamClosing)
	case s.connection == nil || !hasRoom:
		return false
	default:
		s.write(call, request, now)
	}
	return true
}

// send waits for room on an open stream. It returns without sending if the context or the stream ends first.
func (call *streamCall) send(ctx context.Context, request *outgoing) {
	s := call.stream
	if ctx.Err() != nil || call.trySend(request, s.client.clock.now(), false) {
		return
	}
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return
	}
	for ctx.Err() == nil && !call.trySend(request, s.client.clock.now(), true) {
		select {
		case <-s.hasRoom:
		case <-s.closed:
		case <-ctx.Done():
		}
	}
}

// write copies the request, so its payloads are the caller's again. It needs the mutex.
func (s *stream) write(call *streamCall, request *outgoing, now instant) {
	before := len(s.unwritten)
	s.unwritten = appendCall(s.unwritten, call.id, request)
	call.request, call.asked, call.isLarge = request, now, len(s.unwritten)-before > largeCallBytes
	wake(s.hasOutput)
	s.startWatch()
}

// signal sends a frame without content. It needs the mutex.
func (s *stream) signal(kind frameKind, id uint32) {
	s.unwritten = appendSignal(s.unwritten, kind, id)
	wake(s.hasOutput)
}

// wake leaves a signal in a channel with room for one.
func wake(waiter chan<- struct{}) {
	select {
	case waiter <- struct{}{}:
	default:
	}
}

// await returns the reply, and cancels the call if the context ends first.
func (call *streamCall) await(ctx context.Context) reply {
	select {
	case r := <-call.replies:
		return r
	case <-ctx.Done():
		call.leave()
		return <-call.replies
	}
}

// leave gives the call a reply at once, unless it has one.
func (call *streamCall) leave() {
	s := call.stream
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.calls[call.id] != call || call.isAbandoned {
		return
	}
	call.fail(nil)
	if call.request == nil {
		s.remove(call)
	} else {
		call.isAbandoned = true
		s.signal(frameCancel, call.id)
	}
}

// fail needs the mutex.
func (call *streamCall) fail(cause error) {
	n := call.stream.node
	call.replies <- reply{node: n, broken: unanswered(n, cause, call.request != nil)}
}

// remove needs the mutex.
func (s *stream) remove(call *streamCall) {
	delete(s.calls, call.id)
	if s.isRetired && len(s.calls) == 0 {
		s.closeLocked(errStreamUnused)
	}
}

// retire makes the lane use a new connection. The calls on this one go on.
func (s *stream) retire() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.retireLocked()
}

func (s *stream) retireLocked() {
	s.isRetired = true
	if s.copies != nil {
		s.copies.close()
	}
	if len(s.calls) == 0 {
		s.closeLocked(errStreamUnused)
	}
}

// close fails all calls.
func (s *stream) close(cause error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.closeLocked(cause)
}

func (s *stream) closeLocked(cause error) {
	if s.isClosed {
		return
	}
	s.isClosed = true
	s.retireLocked()
	close(s.closed)
	for _, call := range s.calls {
		if !call.isAbandoned {
			call.fail(cause)
		}
	}
	s.calls, s.unwritten = nil, nil
	if s.stopIdle != nil {
		s.stopIdle()
	}
	if s.connection != nil {
		// TLS says goodbye, which can take seconds.
		go s.connection.Close()
	}
}
