// Uses a queue through the AWS SDK for Go, which checks the MD5 of each body that it sends or receives.
// The argument is the endpoint. The program loads no configuration, so it calls nothing else.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func check(holds bool, what ...any) {
	if !holds {
		log.Panicln(what...)
	}
}

// spoiler changes the digest in an answer, to show that the SDK looks at it.
type spoiler struct{}

func (spoiler) Do(request *http.Request) (*http.Response, error) {
	response := must(http.DefaultClient.Do(request))
	body := bytes.ReplaceAll(must(io.ReadAll(response.Body)), []byte("<MD5OfMessageBody>"), []byte("<MD5OfMessageBody>0"))
	response.Body = io.NopCloser(bytes.NewReader(body))
	return response, nil
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	client := sqs.New(sqs.Options{
		Region:           "eu-west-1",
		EndpointResolver: sqs.EndpointResolverFromURL(os.Args[1]),
		RetryMaxAttempts: 8,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
		}),
	})
	name, group := aws.String("go.fifo"), aws.String("group")
	var missing *types.QueueDoesNotExist
	_, err := client.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: name})
	check(errors.As(err, &missing), "a missing queue gives", err)
	settings := map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"}
	url := must(client.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: name, Attributes: settings})).QueueUrl

	bodies := []string{"plain", " <a b=\"c\">&amp; ]]> + %20 ", "one\r\ntwo\rthree\n\t", "Grüße 漢 🦀", strings.Repeat("<", 200_000)}
	attributes := map[string]types.MessageAttributeValue{
		"text":  {DataType: aws.String("String"), StringValue: aws.String("é\r\n")},
		"bytes": {DataType: aws.String("Binary.raw"), BinaryValue: []byte{0, 255, 13}},
	}
	batch := sqs.SendMessageBatchInput{QueueUrl: url}
	for number := range bodies {
		batch.Entries = append(batch.Entries, types.SendMessageBatchRequestEntry{
			Id: aws.String(fmt.Sprint(number)), MessageBody: &bodies[number], MessageGroupId: group, MessageAttributes: attributes,
		})
	}
	sent := must(client.SendMessageBatch(ctx, &batch))
	check(len(sent.Successful) == len(bodies), "entries have failed:", sent.Failed)

	receive := sqs.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: 10, WaitTimeSeconds: 5, MessageAttributeNames: []string{"All"}}
	for next := 0; next < len(bodies); {
		for _, message := range must(client.ReceiveMessage(ctx, &receive)).Messages {
			check(*message.Body == bodies[next] && *message.MessageId == *sent.Successful[next].MessageId, "another message at", next)
			check(*message.MD5OfBody == *sent.Successful[next].MD5OfMessageBody, "another digest at", next)
			check(reflect.DeepEqual(message.MessageAttributes, attributes), "other attributes at", next)
			must(client.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: message.ReceiptHandle}))
			next++
		}
	}

	single := sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("last"), MessageGroupId: group}
	must(client.SendMessage(ctx, &single))
	_, err = client.SendMessage(ctx, &single, func(options *sqs.Options) { options.HTTPClient = spoiler{} })
	check(err != nil && strings.Contains(err.Error(), "checksum"), "a wrong digest gives", err)
}
