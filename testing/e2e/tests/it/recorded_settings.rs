//! A restart keeps the recorded settings that protect a node.
