package files

import (
	"path/filepath"
	"slices"
	"strings"
)

// Mount is a line of /proc/PID/mountinfo.
type Mount struct {
	Point    string
	ReadOnly bool
	// OntoItself is set for a bind mount that shows the directory which it covers. systemd makes
	// one for each of a unit's ReadWritePaths.
	OntoItself bool

	id, parent, device string
	root               string // the directory of the file system that appears at Point; "" if unknown
}

// ParseMounts returns the mounts of a mountinfo file, in order. See proc_pid_mountinfo(5).
func ParseMounts(mountinfo string) (mounts []Mount) {
	const id, parentID, device, root, point, options = 0, 1, 2, 3, 4, 5
	var lines [][]string
	byID := map[string][]string{}
	for line := range strings.Lines(mountinfo) {
		if f := strings.Fields(line); len(f) > options {
			lines, byID[f[id]] = append(lines, f), f
		}
	}
	for _, f := range lines {
		parent, shown := byID[f[parentID]], UnescapeMountPath(f[root])
		if strings.Contains(strings.Join(f, " "), " - nfs") { // NFS reports "/" for every bind mount
			shown = ""
		}
		mounts = append(mounts, Mount{
			id: f[id], parent: f[parentID], device: f[device], root: shown,
			Point:    UnescapeMountPath(f[point]),
			ReadOnly: slices.Contains(strings.Split(f[options]+","+f[len(f)-1], ","), "ro"),
			OntoItself: parent != nil && f[id] != f[parentID] && parent[device] == f[device] &&
				filepath.Join(parent[root], strings.TrimPrefix(f[point], parent[point])) == f[root],
		})
	}
	return mounts
}

// Origin returns the device and the path on it to which mounts lead a path without links, or "" if
// they have no root.
func Origin(mounts []Mount, path string) string {
	at := slices.IndexFunc(mounts, func(m Mount) bool { return m.Point == "/" })
	if at < 0 {
		return ""
	}
	for range mounts {
		// A mount hides its siblings that lie further down the path.
		next := at
		for i, m := range mounts {
			onPath := m.Point == "/" || strings.HasPrefix(path+"/", m.Point+"/")
			if i != at && m.parent == mounts[at].id && onPath && (next == at || len(m.Point) <= len(mounts[next].Point)) {
				next = i
			}
		}
		if next == at {
			break
		}
		at = next
	}
	m := mounts[at]
	if m.root == "" {
		return m.device
	}
	return m.device + filepath.Join(m.root, strings.TrimPrefix(path, m.Point))
}

var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// UnescapeMountPath decodes a path in mountinfo or fstab.
func UnescapeMountPath(path string) string { return filepath.Clean(mountEscapes.Replace(path)) }
