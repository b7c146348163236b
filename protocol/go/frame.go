package trine

// This file writes and reads the frames of a call stream. protocol/docs/http-stream.md has their layout.

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"trine.example/trine/internal/wire"
)

type frameKind byte

const (
	frameCall frameKind = 1 + iota
	frameAnswer
	frameCancel
	framePing
	framePong
	frameNotice
	frameClosing
)

const (
	// frameHeaderBytes covers length, kind, id, head and json. The length does not count its own bytes.
	frameHeaderBytes = 15
	frameLengthBytes = 4
)

// A frame is one that a node has sent.
type frame struct {
	kind       frameKind
	id         uint32
	status     int
	text, data []byte
}

// An outgoing is the request of a try, in a form for either transport.
type outgoing struct {
	route string
	// trace has the names and values of the trace's headers.
	trace [][2]string
	body  wire.Body
	// complete is set if the body is made only when it can be written. It tells whether that is still wanted.
	complete func() bool
	// asksForRaw is set if the answer can take raw payloads.
	asksForRaw bool
}

// appendSignal appends a frame that has only a kind and an id.
func appendSignal(frames []byte, kind frameKind, id uint32) []byte {
	frames = binary.BigEndian.AppendUint32(frames, frameHeaderBytes-frameLengthBytes)
	frames = binary.BigEndian.AppendUint32(append(frames, byte(kind)), id)
	return append(frames, 0, 0, 0, 0, 0, 0)
}

func appendCall(frames []byte, id uint32, request *outgoing) []byte {
	start := len(frames)
	frames = appendSignal(slices.Grow(frames, request.body.RawBytes()), frameCall, id)
	headStart := len(frames)
	frames = append(frames, request.route...)
	for _, header := range request.trace {
		frames = fmt.Appendf(frames, "\n%s: %s", header[0], header[1])
	}
	textStart := len(frames)
	frames = request.body.AppendRawJSON(frames, request.asksForRaw)
	dataStart := len(frames)
	frames = request.body.AppendData(frames)

	header := frames[start:headStart]
	binary.BigEndian.PutUint32(header, uint32(len(frames)-start-frameLengthBytes))
	binary.BigEndian.PutUint16(header[9:], uint16(textStart-headStart))
	binary.BigEndian.PutUint32(header[11:], uint32(dataStart-textStart))
	return frames
}

// readFrame returns a frame with memory of its own.
func readFrame(from *bufio.Reader) (frame, error) {
	header, err := from.Peek(frameHeaderBytes)
	if err != nil {
		return frame{}, err
	}
	f := frame{
		kind:   frameKind(header[4]),
		id:     binary.BigEndian.Uint32(header[5:]),
		status: int(binary.BigEndian.Uint16(header[9:])),
	}
	contentBytes := int64(binary.BigEndian.Uint32(header)) + frameLengthBytes - frameHeaderBytes
	textBytes := int64(binary.BigEndian.Uint32(header[11:]))
	if textBytes > contentBytes || contentBytes > answerBytesMax {
		return frame{}, fmt.Errorf("a frame begins with %q, which is not that of a node", header)
	}
	// The bytes are in the buffer, so this cannot fail.
	_, _ = from.Discard(frameHeaderBytes)
	content := make([]byte, contentBytes)
	_, err = io.ReadFull(from, content)
	f.text, f.data = content[:textBytes], content[textBytes:]
	return f, err
}
