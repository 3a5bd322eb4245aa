//! Every kind of credential, on every way into a cluster, before and after its access ends.
