// ../builds.py leaves this file out for a package without a client-side cache.

package main

func init() {
	operations["near"] = func(s spec) operation {
		must(client.Cache.Put(ctx, s.Name, s.value(), nil))
		return operation{call: func(int) { must(client.Near.Get(ctx, s.Name)) }}
	}
}
