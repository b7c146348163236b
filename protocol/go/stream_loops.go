package trine

// This file has the two goroutines of an open stream. One writes its calls, and the other hands out its answers.

import (
	"bufio"
	"net/http"
	"runtime"
)

// writeLoop writes in one piece whatever has gathered during its last write.
func (s *stream) writeLoop() {
	var frames []byte
	for {
		select {
		case <-s.hasOutput:
		case <-s.closed:
			return
		}
		s.mutex.Lock()
		if len(s.calls) > 1 && len(s.unwritten) < largeCallBytes {
			// Callers that have got their answers together are about to call again. Let them share the write.
			s.mutex.Unlock()
			runtime.Gosched()
			s.mutex.Lock()
		}
		frames, s.unwritten = s.unwritten, frames[:0]
		s.mutex.Unlock()
		wake(s.hasRoom)
		if len(frames) == 0 {
			continue
		}
		if _, err := s.connection.Write(frames); err != nil {
			// The answers that have arrived still count. The reader fails after those, and closes the stream.
			s.stopSending()
			return
		}
	}
}

// stopSending retires the stream, and fails the calls that wait for room.
func (s *stream) stopSending() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.isClosing = true
	s.retireLocked()
	wake(s.hasRoom)
}

func (s *stream) readLoop() {
	from := bufio.NewReaderSize(streamReader{s}, readBufferBytes)
	for {
		f, err := readFrame(from)
		if err != nil {
			s.close(err)
			return
		}
		switch f.kind {
		case frameAnswer:
			s.deliver(f)
		case frameNotice:
			s.obeyNotice(f.text)
		case frameClosing:
			s.stopSending()
		}
	}
}

// A streamReader notes each sign of life, also in the middle of a large frame.
type streamReader struct{ *stream }

func (s streamReader) Read(buffer []byte) (int, error) {
	count, err := s.connection.Read(buffer)
	if count > 0 {
		now := s.client.clock.now()
		s.reads.Add(1)
		s.node.heard.Store(&now)
		s.mutex.Lock()
		s.heard = now
		s.mutex.Unlock()
	}
	return count, err
}

func (s *stream) deliver(answer frame) {
	s.mutex.Lock()
	call := s.calls[answer.id]
	if call == nil || call.request == nil {
		s.mutex.Unlock()
		return
	}
	s.remove(call)
	s.mutex.Unlock()

	s.node.mayBeDown.Store(answer.status >= http.StatusInternalServerError)
	r := reply{node: s.node, asked: call.asked, status: answer.status, text: answer.text, data: answer.data}
	if !call.isAbandoned {
		call.replies <- r
	} else if r.status == http.StatusOK {
		s.client.giveBack(call.request, r)
	}
}
