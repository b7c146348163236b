module trine.example/interfaces

go 1.24

require (
	github.com/gomodule/redigo v0.0.0
	trine.example/trine v0.0.0
)

replace trine.example/trine => ../../../protocol/go

// ../peers.sh installs it there.
replace github.com/gomodule/redigo => ../../../target/peers/redigo
