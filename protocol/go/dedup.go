package trine

// A send without a DedupID gets one that the client makes up, so that a repeated request cannot double the job. A node
// would keep a random id for the queue's whole window, and a fast sender would use up the ids of its group. So each id
// also tells the node which earlier ones it may forget:
//
//	trine:seq:STREAM:NUMBER:FLOOR:NONCE
//
// NUMBER counts up in a stream. FLOOR is the lowest number whose send had not ended when the id was made. The node
// forgets the ids below the highest floor, and refuses a late copy of them.

import (
	"container/list"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"maps"
	"sync"
	"time"
)

// streamIdleTime is how long a stream outlasts its last send. Clones of a snapshot of the process must not go on with
// the same stream, because the floor of one would refuse the sends of the other.
const streamIdleTime = time.Second

// dedupStreams has the stream of each queue that a client has lately sent to.
type dedupStreams struct {
	clock   *clock
	mutex   sync.Mutex
	byQueue map[string]*dedupStream
	// swept is when the idle streams were last dropped.
	swept instant
}

type dedupStream struct {
	name string
	next uint64
	// open has the first number of each send that has not ended, in ascending order.
	open list.List
	// lastEnded is when a send has last ended.
	lastEnded instant
}

func (d *dedupStreams) isIdle(s *dedupStream) bool {
	return s.open.Len() == 0 && d.clock.age(s.lastEnded) > streamIdleTime
}

// An idRun has the ids of one send or batch. They differ only in their numbers, so a batch names just the first.
type idRun struct {
	streams      *dedupStreams
	stream       *dedupStream
	entry        *list.Element
	first, floor uint64
	nonce        [4]byte
}

// begin reserves ids. Call end when their sends are answered or given up, and do not use them after that.
func (d *dedupStreams) begin(queue string, count int) idRun {
	run := idRun{streams: d}
	// Read never fails.
	_, _ = rand.Read(run.nonce[:])
	d.mutex.Lock()
	defer d.mutex.Unlock()
	run.stream = d.streamOf(queue)
	run.first = run.stream.next
	run.stream.next += uint64(count)
	run.entry = run.stream.open.PushBack(run.first)
	run.floor = run.stream.open.Front().Value.(uint64)
	return run
}

func (r idRun) at(position int) string {
	return fmt.Sprintf("trine:seq:%s:%012x:%012x:%x", r.stream.name, r.first+uint64(position), r.floor, r.nonce[:])
}

// end does nothing for the zero value.
func (r idRun) end() {
	if r.streams == nil {
		return
	}
	r.streams.mutex.Lock()
	defer r.streams.mutex.Unlock()
	r.stream.open.Remove(r.entry)
	r.stream.lastEnded = r.streams.clock.now()
}

// streamOf needs the mutex.
func (d *dedupStreams) streamOf(queue string) *dedupStream {
	if stream := d.byQueue[queue]; stream != nil && !d.isIdle(stream) {
		return stream
	}
	if d.byQueue == nil {
		d.byQueue = map[string]*dedupStream{}
	}
	if d.clock.age(d.swept) > streamIdleTime {
		maps.DeleteFunc(d.byQueue, func(_ string, stream *dedupStream) bool { return d.isIdle(stream) })
		d.swept = d.clock.now()
	}
	stream := &dedupStream{name: randomHex(8)}
	d.byQueue[queue] = stream
	return stream
}

func randomHex(bytes int) string {
	random := make([]byte, bytes)
	// Read never fails.
	_, _ = rand.Read(random)
	return hex.EncodeToString(random)
}
