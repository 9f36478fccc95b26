package conformance

import "regexp"

// formerNames maps tests to the names that they had in an earlier release. Suite.Without and the
// pattern of Check accept both.
var formerNames = map[string]string{
	"UnfenceRestoresWrites":           "UnfenceGivesBack",
	"StartsReadOnly":                  "ComesUpWithoutWrites",
	"TraitsAreValid":                  "TraitsAreKnown",
	"AcknowledgedWritesReplicate":     "AcknowledgedWritesArrive",
	"RepeatedSwitchovers":             "SwitchoverThereAndBack",
	"KilledReplicaRecovers":           "KilledReplicaComesBack",
	"DivergedDataArePreserved":        "DivergedDataAreSetAside",
	"OperationDoesNotReconnect":       "OperationKeepsToItsProcess",
	"KilledPrimaryRecovers":           "KilledPrimaryComesBack",
	"FencedWhileStopped":              "FencedWhileItWasDown",
	"FullCrashRecovers":               "AllKilledAtOnceComeBack",
	"FullCrashRecoversInReverseOrder": "AllKilledAtOnceComeBackInReverse",
	"FullCrashRecoversReplicaFirst":   "AllKilledAtOnceComeBackAReplicaFirst",
	"RestartsWithOlderData":           "ComesBackOlder",
	"RestartsWithoutData":             "ComesBackEmpty",
	"UnreplicatedWritesArePreserved":  "UnreplicatedWritesAreSetAside",
	"CallsToHungServerTimeOut":        "HungProcessIsBounded",
	"FenceWaitsForReplicas":           "FenceStopsAfterItsReplicasHaveAll",
	"ReportsPositionWhenStopped":      "TellsWhatItHoldsWhenDown",
	"ParametersApplyFromFirstStart":   "ParametersHoldFromTheFirstStart",
	"FatalParametersAreReported":      "CannotStartWithTheseParameters",
}

func (c oneCase) matches(pattern *regexp.Regexp) bool {
	former, renamed := formerNames[c.name]
	return pattern.MatchString(c.name) || renamed && pattern.MatchString(former)
}

// excludes reports whether Without lists the test, and why.
func (s Suite) excludes(c oneCase) (why string, excluded bool) {
	why, excluded = s.Without[c.name]
	if former, renamed := formerNames[c.name]; renamed && !excluded {
		why, excluded = s.Without[former]
	}
	return why, excluded
}
