package trine

import (
	"testing"
	"time"
)

// A storeBench has a store on a clock that stands still. All its copies are of group 0.
type storeBench struct {
	*bench
	store *copyStore
	time  *stoppedClock
}

func setUpStore(t *testing.T, bytesMax int) *storeBench {
	b := &storeBench{bench: setUp(t), store: newCopyStore(bytesMax)}
	b.time = stopClock(&b.clock)
	return b
}

func leaseNumber(number uint64) *grantedLease { return &grantedLease{Number: number, LeaseMs: 400} }

// ask begins a fetch, and returns the function that answers it.
func (b *storeBench) ask(key string) func(lease *grantedLease) {
	f, _ := b.store.beginFetch(key)
	asked := b.clock.now()
	return func(lease *grantedLease) {
		b.store.finishFetch(f, &Entry{Value: []byte("v"), Version: "1.0"}, lease, asked)
	}
}

// valid returns those of the keys, which are letters, that have a valid copy.
func (b *storeBench) valid(keys string) (valid string) {
	for _, key := range keys {
		if _, isFound := b.store.read(string(key), &b.clock); isFound {
			valid += string(key)
		}
	}
	return valid
}

func TestALeaseCountsFromItsRequestOnBothClocks(t *testing.T) {
	b := setUpStore(t, 1<<20)
	answer := b.ask("a")
	b.time.advance(390 * time.Millisecond)
	answer(leaseNumber(1))
	b.equal(b.valid("a"), "a")
	b.time.advance(9 * time.Millisecond)
	b.equal(b.valid("a"), "")
	lease := b.store.usedLeases()[0]
	b.equal(len(b.store.usedLeases()), 0)
	b.store.renew(lease, leaseNumber(1), b.clock.now())
	b.equal(b.valid("a"), "a")
	// The machine has slept.
	lease.until.wall = lease.until.wall.Add(-time.Second)
	b.equal(b.valid("a"), "")
}

func TestAnAnswerIsNotKeptAfterANoticeOrWithoutALease(t *testing.T) {
	b := setUpStore(t, 1<<20)
	answerA, answerB := b.ask("a"), b.ask("b")
	b.store.drop(0, []string{"a"})
	answerA(leaseNumber(1))
	answerB(leaseNumber(1))
	b.ask("c")(nil)
	b.equal(b.valid("abc"), "b")
	answerA = b.ask("a")
	b.store.drop(0, nil)
	answerA(leaseNumber(1))
	b.equal(b.valid("ab"), "")
	answerA = b.ask("a")
	b.store.close()
	answerA(leaseNumber(2))
	b.equal(b.valid("a"), "")
}

func TestALeaseThatHasEndedStaysEnded(t *testing.T) {
	b := setUpStore(t, 1<<20)
	b.ask("a")(leaseNumber(1))
	first, late := b.store.usedLeases()[0], b.ask("b")
	b.ask("c")(leaseNumber(2))
	late(leaseNumber(1))
	b.store.renew(first, leaseNumber(1), b.clock.now())
	b.equal(b.valid("abc"), "c")
	b.store.renew(b.store.usedLeases()[0], nil, b.clock.now())
	b.ask("d")(leaseNumber(2))
	b.equal(b.valid("abcd"), "d")
}

func TestTheCopiesThatWereReadLastStayWithinTheSize(t *testing.T) {
	b := setUpStore(t, 3*(copyOwnBytes+2))
	for _, key := range "abc" {
		b.ask(string(key))(leaseNumber(1))
	}
	b.valid("a")
	b.ask("d")(leaseNumber(1))
	b.ask(string(make([]byte, b.store.bytesMax)))(leaseNumber(1))
	b.equal(b.valid("abcd"), "acd")
}
