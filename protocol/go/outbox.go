package trine

// This file writes jobs and signals into the table trine_outbox, within the caller's SQL transaction, so that they
// exist only if that commits. A relay sends the rows later, when nobody is left to get an error. So all that a node
// would check is checked here.

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"trine.example/trine/internal/wire"
)

// The limits of a node. A row beyond them would stay in the table with an error, long after its sender has committed.
const (
	bodyBytesMax    = 1 << 20
	priorityMax     = 31
	headersMax      = 64
	headersBytesMax = 4096
	queueBytesMax   = 512
	keyBytesMax     = 128
	tenantBytesMax  = 64
	uniqueBytesMax  = 256
	dedupIDBytesMax = 128

	signalNameBytesMax  = 128
	signalValueBytesMax = 1 << 20
)

// A Tx is a transaction in Postgres, such as a [*sql.Tx]. For other drivers, such as pgx, see [TxOf].
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// TxOf makes a [Tx] of the method that executes a statement, as in trine.TxOf(tx.Exec) for a pgx.Tx.
func TxOf[Tag any](exec func(ctx context.Context, query string, args ...any) (Tag, error)) Tx {
	return execFunc[Tag](exec)
}

type execFunc[Tag any] func(context.Context, string, ...any) (Tag, error)

func (exec execFunc[Tag]) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	_, err := exec(ctx, query, args...)
	return driver.ResultNoRows, err
}

// SendTx writes a job to the table trine_outbox, as a part of the caller's transaction. After the commit, a relay sends
// it exactly once; after a rollback there is no job. The job has no ID yet, so give it a unique key to find it later.
//
// No node is asked. The client only supplies its hooks for traces. [SendOpts.If] is not supported.
// A [*sql.DB] is refused, because it would write the row outside the transaction. For pgx, see [TxOf].
func (t Task[A, R]) SendTx(ctx context.Context, c *Client, tx Tx, args A, opts *SendOpts) (err error) {
	ctx, endSpan := c.startSpan(ctx, Span{Task: t.Name, Queue: t.queue()})
	defer endSpan(&err)
	row, err := t.outboxRow(args, c.withTrace(ctx, orZero(opts)))
	if err != nil {
		return err
	}
	return insertRows(ctx, tx, []outboxRow{row})
}

// SendManyTx is like [Task.SendTx] for each of the arguments, in few statements. Nothing is written if one of the jobs
// is invalid. [SendOpts.DedupID] gets each job's position as a suffix.
func (t Task[A, R]) SendManyTx(ctx context.Context, c *Client, tx Tx, args []A, opts *SendOpts) (err error) {
	ctx, endSpan := c.startSpan(ctx, Span{Task: t.Name, Queue: t.queue()})
	defer endSpan(&err)
	o := c.withTrace(ctx, orZero(opts))
	rows := make([]outboxRow, len(args))
	for i := range args {
		rows[i], err = t.outboxRow(args[i], o.at(i))
		if err != nil {
			return err
		}
	}
	return insertRows(ctx, tx, rows)
}

// SignalTx is like [Client.Signal], but writes the signal to the outbox as a part of the caller's transaction. The relay
// delivers it after a job that [Task.SendTx] has written earlier. Name the job by its Queue and its Unique key.
func (c *Client) SignalTx(ctx context.Context, tx Tx, job Ref, name string, value any) error {
	ref := job.ref()
	if ref.Queue == "" || ref.Unique == "" || name == "" {
		return invalid("a signal in a transaction needs a name, and a job with its Queue and its Unique key")
	}
	body, err := encode(value)
	if err != nil {
		return err
	}
	err = checkRowTexts([]rowText{
		{"Queue", ref.Queue, queueBytesMax},
		{"Unique", ref.Unique, uniqueBytesMax},
		{"the name of the signal", name, signalNameBytesMax},
		{"the JSON of the signal", string(body), signalValueBytesMax},
	})
	if err != nil {
		return err
	}
	var signal signalOptions
	signal.Signal.Unique = ref.Unique
	signal.Signal.Name = name
	options, err := marshal(signal)
	if err != nil {
		return err
	}
	return insertRows(ctx, tx, []outboxRow{{queue: ref.Queue, body: string(body), options: string(options)}})
}

// withTrace adds as much of a context's trace to the headers as fits, as a node does for a send.
func (c *Client) withTrace(ctx context.Context, o SendOpts) SendOpts {
	room := roomBeside(o.Headers)
	if o.Again {
		// The relay stores this option as a header.
		room = headerRoom{room.count - 1, room.bytes - len("trine:again"+"1")}
	}
	for name, value := range c.traceOf(ctx, room) {
		headers := map[string]string{name: value}
		maps.Copy(headers, o.Headers)
		if _, hasOwn := o.Headers[name]; hasOwn {
			break
		}
		o.Headers = headers
	}
	return o
}

func headersFit(headers map[string]string) bool {
	room := roomBeside(headers)
	return room.count >= 0 && room.bytes >= 0
}

// An outboxRow has the columns that a sender writes. The options are the JSON of jobOptions or signalOptions.
type outboxRow struct{ queue, body, options string }

// jobOptions is a send without its queue and its body, which have columns of their own.
type jobOptions struct {
	wire.QueueSend
	// These hide the embedded fields of the same names from encoding/json.
	Queue struct{} `json:"queue,omitzero"`
	Body  struct{} `json:"body,omitzero"`
}

type signalOptions struct {
	Signal struct {
		Name   string `json:"name"`
		Unique string `json:"unique"`
	} `json:"signal"`
}

func (t Task[A, R]) outboxRow(args A, o SendOpts) (outboxRow, error) {
	if o.If != nil {
		return outboxRow{}, invalid("a job of a transaction is sent later, by the relay; leave out If")
	}
	send, err := t.sendRequest(args, o)
	if err != nil {
		return outboxRow{}, err
	}
	o.Unique = orZero(send.Unique).Key
	if err := t.checkForOutbox(send.Body, o); err != nil {
		return outboxRow{}, err
	}
	options, err := marshal(jobOptions{QueueSend: send})
	return outboxRow{queue: send.Queue, body: string(send.Body), options: string(options)}, err
}

// checkForOutbox refuses what the relay could never send, and what Postgres would abort the transaction for.
func (t Task[A, R]) checkForOutbox(body data, o SendOpts) error {
	err := checkRowTexts([]rowText{
		{"the JSON of the job", string(body), bodyBytesMax},
		{"Queue", t.queue(), queueBytesMax},
		{"Key", o.Key, keyBytesMax},
		{"Tenant", o.Tenant, tenantBytesMax},
		{"Unique", o.Unique, uniqueBytesMax},
		{"DedupID", o.DedupID, dedupIDBytesMax},
	})
	if err != nil {
		return err
	}
	if !headersFit(o.Headers) {
		return tooLarge("a job can have %d headers with %d bytes in all", headersMax, headersBytesMax)
	}
	for name, value := range o.Headers {
		if !isPostgresText(name) || !isPostgresText(value) {
			return invalid("the header %q has a zero byte or is not UTF-8, and Postgres cannot store it", name)
		}
	}
	if o.Priority < 0 || o.Priority > priorityMax {
		return invalid("Priority is %d; give 0 to %d", o.Priority, priorityMax)
	}
	if o.TTL < 0 {
		return invalid("TTL is %v; give a positive time, or 0 for none", o.TTL)
	}
	t.MaxAttempts = cmp.Or(o.MaxAttempts, t.MaxAttempts)
	t.BackOff = cmp.Or(o.BackOff, t.BackOff)
	return t.checkSettings()
}

type rowText struct {
	name, value string
	bytesMax    int
}

func checkRowTexts(texts []rowText) error {
	for _, text := range texts {
		if len(text.value) > text.bytesMax {
			return tooLarge("%s has %d bytes, and the limit is %d", text.name, len(text.value), text.bytesMax)
		}
		if !isPostgresText(text.value) {
			return invalid("%s has a zero byte or is not UTF-8, and Postgres cannot store it", text.name)
		}
	}
	return nil
}

func isPostgresText(text string) bool {
	return utf8.ValidString(text) && !strings.Contains(text, "\x00")
}

// insertRows writes rows in their order. All parameters are strings, which every driver can pass.
func insertRows(ctx context.Context, tx Tx, rows []outboxRow) error {
	if _, isPool := tx.(*sql.DB); isPool {
		return invalid("a *sql.DB would write outside your transaction; give the *sql.Tx")
	}
	for batch := range slices.Chunk(rows, batchMax) {
		var tuples []string
		var parameters []any
		for _, row := range batch {
			first := len(parameters) + 1
			tuples = append(tuples, fmt.Sprintf("($%d, $%d, $%d::text::jsonb)", first, first+1, first+2))
			parameters = append(parameters, row.queue, row.body, row.options)
		}
		statement := "INSERT INTO trine_outbox (queue, body, options) VALUES " + strings.Join(tuples, ", ")
		if _, err := tx.ExecContext(ctx, statement, parameters...); err != nil {
			return fmt.Errorf("trine: cannot write to the outbox: %w", err)
		}
	}
	return nil
}
