package trine

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// around makes a program of the examples after the first one, which are statements.
const around = `package main
import ("context"; "errors"; "fmt"; "time"; "trine.example/trine")
func run(example func(ctx context.Context, client *trine.Client, worker *trine.Worker) error) {
	client, err := trine.NewClient(trine.Config{})
	if err == nil { err = example(context.Background(), client, trine.NewWorker(client, trine.WorkerConfig{})) }
	if err != nil { panic(err) }
}
func main() {
`

func matches(pattern, text string) (found []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		found = append(found, match[1])
	}
	return found
}

func TestTheExamplesOfThePageRunInAnotherModule(t *testing.T) {
	b := setUp(t)
	page, folder := string(must(os.ReadFile("../../docs/clients/go.md"))), t.TempDir()
	shell := func(line string) string {
		command := exec.CommandContext(t.Context(), "sh", "-c", line)
		command.Dir = folder
		command.Env = append(os.Environ(), "CHECKOUT="+must(filepath.Abs("../..")), "TRINE_URLS="+nodeURL, "GOPROXY=off")
		printed, err := command.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", line, err, printed)
		}
		return string(printed)
	}
	shell("go mod init shop && " + matches("(?s)```sh\n(.*?)```", page)[0])
	examples, rest := matches("(?s)```go\n(.*?)```", page), around
	for _, example := range examples[1:] {
		rest += "run(func(ctx context.Context, client *trine.Client, worker *trine.Worker) error {\n" + example + "return nil })\n"
	}
	for _, source := range []string{examples[0], rest + "}"} {
		b.ok(os.WriteFile(filepath.Join(folder, "main.go"), []byte(source), 0o600))
		// With the flag of the tests, Go has compiled the library already.
		b.equal(shell("go build -race && timeout 120 ./shop"), strings.Join(matches(`// prints (.*\n)`, source), ""))
	}
}
