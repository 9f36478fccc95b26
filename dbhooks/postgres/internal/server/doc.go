// Package server starts, promotes and fences the local server, which never accepts writes without a
// promotion.
package server
