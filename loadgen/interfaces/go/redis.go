package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"

	"github.com/gomodule/redigo/redis"
)

const unlockScript = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end"

var pool = &redis.Pool{MaxIdle: 128, MaxActive: 128, Wait: true, Dial: dial}

func init() {
	operations["redis_send"] = redisSend
	operations["redis_burst"] = redisBurst
	operations["redis_send_many"] = redisSendMany
	operations["redis_worker"] = redisWorker
	operations["redis_result"] = redisResult
	operations["redis_lock"] = redisLock
	operations["redis_put"] = redisPut
	operations["redis_get"] = redisGet
}

type redisJob[A any] struct {
	Task  string `json:"task"`
	Args  []A    `json:"args"`
	Reply string `json:"reply,omitempty"`
}

func encode(payload any, reply string) []byte {
	return must(json.Marshal(redisJob[any]{"take", []any{payload}, reply}))
}

func decode(text any) (job redisJob[Order]) {
	check(json.Unmarshal(text.([]byte), &job))
	return job
}

func dial() (redis.Conn, error) { return redis.DialURL(os.Getenv("REDIS_URL")) }

func do(command string, args ...any) any {
	connection := pool.Get()
	defer connection.Close()
	return must(connection.Do(command, args...))
}

func redisSend(s spec) operation {
	payload := s.payload()
	return operation{call: func(int) { do("XADD", s.Name, "*", "job", encode(payload, "")) }}
}

func redisBurst(s spec) operation {
	one := redisSend(s)
	return operation{call: func(int) { together(s.Units, one.call) }}
}

func sendInPipeline(stream string, payload any, count int) {
	connection := pool.Get()
	defer connection.Close()
	for range count {
		check(connection.Send("XADD", stream, "*", "job", encode(payload, "")))
	}
	must(connection.Do(""))
}

func redisSendMany(s spec) operation {
	payload := s.payload()
	return operation{call: func(int) { sendInPipeline(s.Name, payload, s.Units) }}
}

// drain takes so many jobs at a time, and asks for the next while it acknowledges them.
func drain(s spec, count int) {
	connection := pool.Get()
	defer connection.Close()
	for count > 0 {
		streams := must(connection.Do("XREADGROUP", "GROUP", "g", "c", "COUNT", s.Callers, "STREAMS", s.Name, ">")).([]any)
		entries := streams[0].([]any)[1].([]any)
		ids := make([]any, len(entries))
		together(len(entries), func(i int) {
			entry := entries[i].([]any)
			ids[i] = entry[0]
			decode(entry[1].([]any)[1])
		})
		check(connection.Send("XACK", append([]any{s.Name, "g"}, ids...)...))
		check(connection.Send("XDEL", append([]any{s.Name}, ids...)...))
		count -= len(ids)
	}
	must(connection.Do(""))
}

func redisWorker(s spec) operation {
	do("XGROUP", "CREATE", s.Name, "g", "0", "MKSTREAM")
	payload := s.payload()
	return operation{prepare: func(count int) { sendInPipeline(s.Name, payload, count) }, run: func(count int) { drain(s, count) }}
}

// answer serves a list of jobs until its connection is closed.
func answer(connection redis.Conn, list string) {
	for {
		popped, err := redis.Values(connection.Do("BLMPOP", 0, 1, list, "LEFT", "COUNT", 32))
		if err != nil {
			return
		}
		for _, text := range popped[1].([]any) {
			job := decode(text)
			check(connection.Send("RPUSH", job.Reply, job.Args[0].ID))
		}
	}
}

func redisResult(s spec) operation {
	connection, payload := must(dial()), s.payload()
	go answer(connection, s.Name)
	return operation{
		call: func(caller int) {
			reply := fmt.Sprint(s.Name, caller)
			do("RPUSH", s.Name, encode(payload, reply))
			do("BLPOP", reply, 0)
		},
		close: func() { check(connection.Close()) },
	}
}

func redisLock(spec) operation {
	return operation{call: func(caller int) {
		name, holder := fmt.Sprint("lock-", caller), rand.Text()
		do("SET", name, holder, "NX", "PX", 10_000)
		do("EVAL", unlockScript, 1, name, holder)
	}}
}

func redisPut(s spec) operation {
	value := s.value()
	return operation{call: func(caller int) { do("SET", fmt.Sprint(s.Name, caller), value) }}
}

func redisGet(s spec) operation {
	do("SET", s.Name, s.value())
	return operation{call: func(int) { do("GET", s.Name) }}
}
