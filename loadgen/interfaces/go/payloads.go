package main

import (
	"encoding/json"
	"fmt"
	"strings"
)

// About so many bytes of JSON are in a line of an order, and in a small number with its comma.
const lineBytes, numberBytes = 72, 4

type Line struct {
	Sku   string  `json:"sku"`
	Count int     `json:"count"`
	Price float64 `json:"price"`
	Note  string  `json:"note"`
}

type Order struct {
	ID       int    `json:"id"`
	Customer string `json:"customer"`
	Lines    []Line `json:"lines"`
}

func (s spec) order() Order {
	order := Order{ID: 17, Customer: "ann@example.org"}
	for i := range s.Size / lineBytes {
		order.Lines = append(order.Lines, Line{fmt.Sprint("sku-", 100_000+i), 1 + i%9, 19.25, "leave at the door"})
	}
	return order
}

// A value of the cache is bytes, so neither side encodes one while it is timed.
func (s spec) value() []byte { return must(json.Marshal(s.order())) }

func (s spec) text() string { return strings.Repeat("x", s.Size) }

func (s spec) numbers() []int {
	numbers := make([]int, s.Size/numberBytes)
	for i := range numbers {
		numbers[i] = i % 1000
	}
	return numbers
}

func (s spec) payload() any {
	switch s.Shape {
	case "text":
		return s.text()
	case "numbers":
		return s.numbers()
	}
	return s.order()
}
