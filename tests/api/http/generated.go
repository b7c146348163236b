// Sends, receives and acknowledges with the client that OpenAPI Generator has made. generated.py runs it.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"

	api "github.com/GIT_USER_ID/GIT_REPO_ID"
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func main() {
	config := api.NewConfiguration()
	config.Servers = api.ServerConfigurations{{URL: os.Args[1]}}
	queues, ctx := api.NewAPIClient(config).V1QueueAPI, context.Background()

	send := api.SendRequest{Queue: "jobs", Body: api.Data{Text: api.PtrString("hello")}}
	sent, _, err := queues.V1QueueSend(ctx).SendRequest(send).Execute()
	check(err)
	receive := api.ReceiveRequest{Queue: "jobs", WaitMs: api.PtrInt32(20_000), Encoding: api.EncodingText.Ptr()}
	received, _, err := queues.V1QueueReceive(ctx).ReceiveRequest(receive).Execute()
	check(err)
	message := received.Messages[0]
	ack := api.AckRequest{Queue: "jobs", Receipt: message.Receipt}
	acked, _, err := queues.V1QueueAck(ctx).AckRequest(ack).Execute()
	check(err)
	if acked.Id != sent.Id || message.Body.GetText() != "hello" {
		log.Fatalf("sent %v, received %v, acknowledged %v", sent, message, acked)
	}

	_, _, err = queues.V1QueueAck(ctx).AckRequest(ack).Execute()
	if failure := err.(*api.GenericOpenAPIError).Model().(api.Failure); failure.Outcome != "refused" {
		log.Fatalf("a second acknowledgement: %v", failure)
	}
	later := `{"detail": "", "code": "OfALaterVersion", "outcome": "refused", "new": 1}`
	check(json.Unmarshal([]byte(later), &api.Failure{}))
}
