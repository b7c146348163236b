package trine

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
)

// A tap is a proxy that shows each frame of a stream to a function, which returns whether the frame is passed on.
type tap struct {
	url string
	// links has each stream, and requests counts the calls that have come as ordinary requests.
	links    chan *link
	requests atomic.Int64
}

// A link is one stream through a tap.
type link struct {
	// number counts from 1.
	number       int64
	client, node net.Conn
	routes       sync.Map
	// ended is closed when the client has hung up.
	ended chan struct{}
}

type tappedFrame struct {
	*link
	kind frameKind
	// route is that of the call with the frame's id.
	route      string
	text, data string
	bytes      []byte
}

func (f tappedFrame) is(kind frameKind, route string) bool { return f.kind == kind && f.route == route }

// pass sends the frame on. One write is never mixed with another.
func (f tappedFrame) pass() {
	to := f.client
	if f.kind == frameCall || f.kind == frameCancel || f.kind == framePing {
		to = f.node
	}
	_, _ = to.Write(f.bytes)
}

func passAll(tappedFrame) bool { return true }

func (b *bench) tapped(passes func(tappedFrame) bool) (*Client, *tap) {
	t := &tap{links: make(chan *link, 100)}
	var links atomic.Int64
	t.url = b.proxy(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/stream" {
			if strings.HasPrefix(r.URL.Path, "/v1/") {
				t.requests.Add(1)
			}
			node.ServeHTTP(w, r)
			return
		}
		l := &link{number: links.Add(1), ended: make(chan struct{})}
		l.node = must(net.Dial("tcp", strings.TrimPrefix(nodeURL, "http://")))
		defer l.node.Close()
		fromNode := bufio.NewReader(l.node)
		_ = r.Write(l.node)
		response := must(http.ReadResponse(fromNode, r))
		client, fromClient, _ := http.NewResponseController(w).Hijack()
		l.client = client
		defer client.Close()
		t.links <- l
		_ = response.Write(client)
		go l.relay(fromNode, passes)
		l.relay(fromClient.Reader, passes)
		close(l.ended)
	})
	return b.connect(Config{URLs: []string{t.url}}), t
}

func (l *link) relay(from *bufio.Reader, passes func(tappedFrame) bool) {
	for {
		length, err := from.Peek(frameLengthBytes)
		if err != nil {
			return
		}
		bytes := make([]byte, frameLengthBytes+binary.BigEndian.Uint32(length))
		if _, err := io.ReadFull(from, bytes); err != nil {
			return
		}
		f := tappedFrame{link: l, kind: frameKind(bytes[4]), bytes: bytes}
		id, content := binary.BigEndian.Uint32(bytes[5:]), string(bytes[frameHeaderBytes:])
		if f.kind == frameCall {
			headBytes := binary.BigEndian.Uint16(bytes[9:])
			route, _, _ := strings.Cut(content[:headBytes], "\n")
			l.routes.Store(id, route)
			content = content[headBytes:]
		}
		if route, isKnown := l.routes.Load(id); isKnown {
			f.route = route.(string)
		}
		textBytes := binary.BigEndian.Uint32(bytes[11:])
		f.text, f.data = content[:textBytes], content[textBytes:]
		if passes(f) {
			f.pass()
		}
	}
}

// holdingFirst returns a client whose first frame of a kind and a route goes to the channel, and no further.
func (b *bench) holdingFirst(kind frameKind, route string) (*Client, *tap, <-chan tappedFrame) {
	held := make(chan tappedFrame, 1)
	var hasHeld atomic.Bool
	client, t := b.tapped(func(f tappedFrame) bool {
		if f.is(kind, route) && !hasHeld.Swap(true) {
			held <- f
			return false
		}
		return true
	})
	return client, t, held
}

// inBackground returns the result of a function when that has returned.
func inBackground[T any](work func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- work() }()
	return result
}
