// Package structure checks the source tree itself: which packages import which, where engines are
// named, and that the manual's links work.
package structure

import (
	"log"
	"os"
	"testing"
)

func TestMain(m *testing.M) {
	if err := os.Chdir("../.."); err != nil {
		log.Fatal(err)
	}
	m.Run()
}
