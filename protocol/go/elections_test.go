package trine

import (
	"encoding/json"
	"testing"
)

func TestASilentLeaderCountsWhileAFollowerNamesIt(t *testing.T) {
	for _, c := range []struct {
		name       string
		roles      map[string]string // of the nodes that answer
		hasLeaders bool
	}{
		{"a broken link", map[string]string{"a": "candidate", "c": "follower"}, true},
		{"a node without a replica", map[string]string{"a": "outside", "c": "candidate"}, false},
		{"a leader that answers", map[string]string{"a": "follower", "b": "leader"}, true},
		{"a leader that has stepped down", map[string]string{"a": "follower", "b": "follower"}, false},
	} {
		var view clusterView
		if err := json.Unmarshal([]byte(`{"groups": [{"group": 0, "leader": "b", "term": 7}]}`), &view); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"a", "b", "c"} {
			n := nodeView{Node: name}
			if role, answers := c.roles[name]; answers {
				n.Answers, n.Replicas = true, []replicaView{{0, role}}
			}
			view.Nodes = append(view.Nodes, n)
		}
		if view.hasLeaders() != c.hasLeaders {
			t.Errorf("%s: hasLeaders is %v", c.name, view.hasLeaders())
		}
	}
}
