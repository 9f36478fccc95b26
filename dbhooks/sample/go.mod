module example.com/sample

go 1.27.0

require ferryman v0.0.0

require (
	github.com/google/renameio/v2 v2.0.2 // indirect
	github.com/prometheus/procfs v0.23.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
)

replace ferryman => ../..
