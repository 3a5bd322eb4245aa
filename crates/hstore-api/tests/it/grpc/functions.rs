//! Tests of the Functions service.

use hstore_core::error::ErrorCode;
use hstore_core::functions::FUNCTIONS_MAX;
use hstore_proto::hstore::v1::AddFunctionRequest;
use hstore_proto::hstore::v1::functions_client::FunctionsClient;
use hstore_proto::status;

use crate::testing::*;

/// `(module (func (export "change")))`
const MODULE: &[u8] =
    b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x07\x0a\x01\x06change\0\0\x0a\x04\x01\x02\0\x0b";

#[tokio::test]
async fn full_registry_is_reported_with_its_own_remedy() {
    let world = world().await;
    let mut client = FunctionsClient::new(world.channel.clone());
    let request = |number: usize| AddFunctionRequest {
        name: format!("f{number}"),
        module: MODULE.into(),
    };
    for number in 0..FUNCTIONS_MAX {
        ok(within(client.add_function(request(number))).await);
    }
    let refused = within(client.add_function(request(FUNCTIONS_MAX))).await;
    let refused = refused.unwrap_err();
    let failure = status::read(&refused);
    assert_eq!(failure.code, ErrorCode::RequestTooLarge);
    assert!(
        failure.detail.ends_with("remove a function first."),
        "{failure:?}"
    );
    assert_eq!(status::subcode(&refused), Some("functions_full"));
}
