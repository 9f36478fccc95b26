package demodb

// Bind opens an operation's connection.
var Bind = bind
