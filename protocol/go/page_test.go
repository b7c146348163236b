package trine

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// around makes a program of the examples that are statements.
const around = `package main
import ("context"; "errors"; "fmt"; "time"; "trine.example/trine")
func run(example func(ctx context.Context, client *trine.Client, worker *trine.Worker) error) {
	client, err := trine.NewClient(trine.Config{})
	if err == nil { err = example(context.Background(), client, trine.NewWorker(client, trine.WorkerConfig{})) }
	if err != nil { panic(err) }
}
func main() {
`

// beforeOutbox makes a package of the example on the page of the outbox. That needs a driver, so it is only compiled.
const beforeOutbox = `package outbox
import ("context"; "database/sql"; "trine.example/trine")
`

func matches(pattern, text string) (found []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		found = append(found, match[1])
	}
	return found
}

func blocksOf(page, language string) []string {
	return matches("(?s)```"+language+"\n(.*?)```", string(must(os.ReadFile("../../docs/"+page))))
}

func TestTheExamplesOfThePagesRunInAnotherModule(t *testing.T) {
	b := setUp(t)
	folder := t.TempDir()
	shell := func(line string) string {
		command := exec.CommandContext(t.Context(), "sh", "-c", line)
		command.Dir = folder
		command.Env = append(os.Environ(), "CHECKOUT="+must(filepath.Abs("../..")), "TRINE_URLS="+nodeURL, "GOPROXY=off")
		printed, err := command.Output()
		var failed *exec.ExitError
		if errors.As(err, &failed) {
			t.Fatalf("%s: %v\n%s%s", line, err, printed, failed.Stderr)
		}
		b.ok(err)
		return string(printed)
	}
	write := func(name, source string) {
		path := filepath.Join(folder, name)
		b.ok(os.MkdirAll(filepath.Dir(path), 0o700))
		b.ok(os.WriteFile(path, []byte(source), 0o600))
	}
	shell("go mod init shop && " + blocksOf("clients/go.md", "sh")[0])

	var programs []string
	statements := around
	for _, example := range append(blocksOf("clients/go.md", "go"), blocksOf("examples/go.md", "go")...) {
		switch {
		case strings.HasPrefix(example, "package main"):
			programs = append(programs, example)
		case strings.HasPrefix(example, "package "):
			write("tested/shop_test.go", example)
		default:
			statements += "run(func(ctx context.Context, client *trine.Client, worker *trine.Worker) error {\n" + example + "return nil })\n"
		}
	}
	// With the flag of the tests, Go has compiled the library already.
	for _, source := range append(programs, statements+"}") {
		write("main.go", source)
		b.equal(shell("go build -race && timeout 120 ./shop"), strings.Join(matches(`// prints (.*\n)`, source), ""))
	}
	b.has(shell("go test -race -v ./tested"), "--- PASS")
	write("outbox/outbox.go", beforeOutbox+blocksOf("reference/outbox.md", "go")[0])
	shell("go build -race ./outbox")
}
