//! Reads whose response exceeds a node's memory limit.

use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_node::Consistency::Linearizable;
use hstore_sim::world::{run, soon, write};

#[test]
fn oversized_history_reports_the_response_limit() {
    run(1, async |world| {
        world.configure(|config| config.response_limits.single = 4096);
        let node = &world.cluster(1).await[0];
        for _ in 0..10 {
            write(node, "k", &"v".repeat(1000)).await.unwrap();
        }
        let user = Principal::Node;
        let all = Revision(0);
        let history = |limit| node.history(&user, "k".into(), limit, all, Linearizable, soon());
        let error = history(0).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::RequestTooLarge);
        assert!(error.to_string().contains("4096 bytes"), "{error}");
        assert_eq!(history(1).await.unwrap().1.len(), 1);
    });
}
