package demodb

// Bind exports bind, which opens a connection that is tied to one server process.
var Bind = bind
