//! A mount for tests, whose AWS is on loopback.

use serde_json::json;
use strongroom_cloud::aws::testing::FakeAws;
use strongroom_kit::{Operation::Write, random, testing::TestMount};

/// A mount that has the only key of the user `root`, and does not retry.
pub(super) async fn mount() -> (TestMount<'static>, FakeAws) {
    let aws = FakeAws::start().await;
    aws.add_user("root");
    let (access_key, secret_key) = aws.add_key("root");
    let mut mount = TestMount::new(crate::table("aws").unwrap());
    // Locks are per accessor, and tests may share a process.
    mount.accessor = random::uuid().unwrap().leak();
    let config = json!({
        "access_key": access_key, "secret_key": secret_key, "region": "us-east-1",
        "iam_endpoint": aws.url(), "sts_endpoint": aws.url(), "max_retries": 0,
    });
    mount.run(Write, "config/root", config).await.unwrap();
    (mount, aws)
}
