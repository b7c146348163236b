package trine

// This file has the facts about routes that the OpenAPI description lacks. call.go needs them to repeat a request
// safely, and try.go to tell the answer of a node from that of a proxy.

// newRoutes are those that a node before 0.5.0 may lack, so that their 404 asks for an upgrade and is no outage. The
// routes of a running job are not among them, because a worker starts none on such a node. The exception is the one
// for logs, which later nodes may lack too.
var newRoutes = []string{
	"access/check", "job/tasks", "queue/decline", "queue/ended", "queue/report-log", "cache/watch-keys",
	"topic/declare", "topic/publish-batch", "topic/subscribe", "topic/unsubscribe", "topic/show", "topic/list", "topic/delete",
}

// concernsLease tells whether a request wins, keeps or ends a lock or a job, and has a small answer.
func concernsLease(route string) bool {
	switch route {
	case "lock/acquire", "lock/renew", "lock/hold-at-least", "lock/release",
		"queue/extend", "queue/ack", "queue/ack-batch", "queue/nack", "queue/snooze", "queue/decline",
		"queue/finish-call", "queue/finish-items":
		return true
	}
	return false
}

// routes has what the client knows about the routes that it calls.
var routes = map[string]struct {
	// member is in each answer of a node. It exposes another program that answers with status 200.
	member string
	// mayOverlap means that two tries at a time do no harm, whichever is executed last. That excludes a request that
	// wins something, such as a job, and one that could overwrite a later write.
	mayOverlap bool
}{
	"access/check":          {"missing", true},
	"cluster/show":          {"groups", true},
	"job/tasks":             {"tasks", true},
	"queue/send":            {"id", true},
	"queue/send-batch":      {"results", true},
	"queue/receive":         {"messages", false},
	"queue/ack":             {"id", true},
	"queue/ack-batch":       {"results", true},
	"queue/ack-and-receive": {"messages", false},
	"queue/nack":            {"state", true},
	"queue/decline":         {"state", true},
	"queue/report-log":      {"", true},
	"queue/suspicion":       {"suspicion", true},
	"queue/extend":          {"id", true},
	"queue/snooze":          {"id", true},
	"queue/progress":        {"id", false},
	"queue/emit":            {"offset", true},
	"queue/events":          {"ended", true},
	"queue/state":           {"state", true},
	"queue/result":          {"state", true},
	"queue/ended":           {"ids", true},
	"queue/cancel":          {"id", true},
	"queue/step":            {"state", true},
	"queue/resume-steps":    {"steps", true},
	"queue/fail-step":       {"state", true},
	"queue/handle-step":     {"handled", true},
	"queue/ignore-steps":    {"id", false},
	"queue/finish-call":     {"id", true},
	"queue/map":             {"step", true},
	"queue/finish-items":    {"results", true},
	"queue/signal":          {"late", true},
	"queue/show":            {"ready", true},
	"queue/set-flow":        {"before", false},
	"queue/search":          {"messages", true},
	"queue/retry":           {"messages", false},
	"topic/declare":         {"made", false},
	"topic/publish-batch":   {"results", true},
	"topic/subscribe":       {"made", false},
	"topic/unsubscribe":     {"existed", false},
	"topic/show":            {"subscriptions", true},
	"topic/list":            {"items", true},
	"topic/delete":          {"existed", false},
	"schedule/put":          {"made", false},
	"schedule/show":         {"queue", true},
	"schedule/delete":       {"queue", false},
	"lock/acquire":          {"token", false},
	"lock/renew":            {"token", true},
	"lock/hold-at-least":    {"token", true},
	"lock/release":          {"was_held", true},
	"lock/explain":          {"holders", true},
	"cache/get":             {"", true},
	"cache/watch":           {"changed", true},
	"cache/watch-keys":      {"state", true},
	"cache/put":             {"version", false},
	"cache/put-batch":       {"results", false},
	"cache/delete":          {"version", false},
	"cache/delete-prefix":   {"deleted", false},
	"cache/add":             {"sum", false},
	"cache/fill":            {"status", false},
}
