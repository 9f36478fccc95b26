package reconcile_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"ferryman/model"
)

const (
	onlyAdmits  = "it only decides who may join or call, and the simulation has no identities"
	onlyRecords = "it changes no state that a rule reads"
)

// unsimulatedRequests says why the simulation does not generate a kind of request.
var unsimulatedRequests = map[model.RequestKind]string{
	model.RequestToken: onlyAdmits, model.RequestUseToken: onlyAdmits, model.RequestDropToken: onlyAdmits,
	model.RequestAdmit: onlyAdmits, model.RequestRemoteCall: onlyAdmits,
	model.RequestAddOperator: onlyAdmits, model.RequestRevokeOperator: onlyAdmits,
	model.RequestNote:           onlyRecords,
	model.RequestReleaseHost:    "it gives up a copy of the data, and the simulation forbids destroying the last one",
	model.RequestAdopt:          "every simulated host starts without a database",
	model.RequestReclaimBackups: "the simulation has one cluster, which owns its repositories",
}

// hostRequests are generated only in worlds with host work.
var hostRequests = []model.RequestKind{model.RequestTurn, model.RequestAdvanceTurn, model.RequestEndTurn,
	model.RequestCancelTurn, model.RequestContinueHosts, model.RequestAbortHosts}

// readAll returns the contents of the files that match pattern, except the named one.
func readAll(t *testing.T, pattern, except string) (all string) {
	paths, err := filepath.Glob(pattern)
	if err != nil || len(paths) == 0 {
		t.Fatalf("no files match %s: %v", pattern, err)
	}
	for _, path := range slices.DeleteFunc(paths, func(path string) bool { return path == except }) {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		all += string(source)
	}
	return all
}

// simulatedRequests returns the kinds that package model declares and that are not exempt, by the
// names of their constants.
func simulatedRequests(t *testing.T) map[string]model.RequestKind {
	kinds := map[string]model.RequestKind{}
	for _, match := range regexp.MustCompile(`(\w+) +RequestKind = "([^"]+)"`).FindAllStringSubmatch(readAll(t, "../../model/*.go", ""), -1) {
		if kind := model.RequestKind(match[2]); unsimulatedRequests[kind] == "" {
			kinds[match[1]] = kind
		}
	}
	if kinds["RequestFailover"] != model.RequestFailover {
		t.Fatalf("found only the kinds %v", kinds)
	}
	return kinds
}

// This test is quick, but only reads the source. Long runs call requireEveryRequest.
func TestSimulationHasEveryRequest(t *testing.T) {
	source := readAll(t, "world_*_test.go", "world_coverage_test.go")
	for name := range simulatedRequests(t) {
		if !regexp.MustCompile(`\bmodel\.` + name + `\b`).MatchString(source) {
			t.Errorf("the simulation lacks %s; add an incident, or a reason to unsimulatedRequests", name)
		}
	}
}

// requireEveryRequest checks that a run has sent every kind of request, with or without host work.
func requireEveryRequest(t *testing.T, counts map[string]int, hostWork bool) {
	for name, kind := range simulatedRequests(t) {
		if slices.Contains(hostRequests, kind) == hostWork && counts["request "+string(kind)] == 0 {
			t.Errorf("no seed sent %s, so the simulation does not cover it", name)
		}
	}
}
