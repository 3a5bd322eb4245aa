//! No secret crosses the network in plaintext by omission, or stays in the arguments of a process.
