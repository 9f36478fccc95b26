// Package testflag changes the defaults of go test's flags.
package testflag

import (
	"flag"
	"runtime"
	"strconv"
)

// MinParallel lets at least n tests run at once, unless -parallel was given. It is for packages
// whose tests mostly wait. Call it from TestMain, before the flags are parsed.
func MinParallel(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(max(n, runtime.GOMAXPROCS(0)))); err != nil {
		panic(err)
	}
}
