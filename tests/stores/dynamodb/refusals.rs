//! What the store makes of requests that DynamoDB certainly has not done.

use aft_storage::Guards;

use super::*;

async fn open_with_isolation(door: &Door) -> ObjectStore {
    dynamo::open(DynamoOptions { isolation: Some(true), ..options(&door.url) }).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_claims_are_refused_is_refused() {
    let fake = Fake::default();
    let door = fake.door().await;
    let store = open_with_isolation(&door).await;
    let plain = writes("plain", 1, &["k"]);
    let guards = Guards { keys: vec![(key("k"), None)], ..Guards::default() };
    let guarded = CommitBatch { guards: Some(Box::new(guards)), ..writes("guarded", 2, &["k"]) };
    for code in ["AccessDeniedException", "UnrecognizedClientException", "ValidationException"] {
        door.rule(move |_, _| Act::refuse(code));
        for batch in [&plain, &guarded] {
            let error = store.commit(batch.clone()).await.unwrap_err();
            assert!(error.is_refusal() && error.to_string().contains(code), "{error}");
        }
    }
    door.rule(|_, _| Act::Pass);
    store.maintain().await.unwrap();
    assert_eq!(fake.names("o/"), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_signature_with_a_wrong_time_is_sent_again() {
    for (message, is_repeated) in [
        ("Signature expired: 20260101T000000Z is now earlier than 20260101T001000Z", true),
        ("Signature not yet current: 20260101T010000Z is still later than 20260101T001000Z", true),
        ("The request signature we calculated does not match the signature you provided", false),
    ] {
        let fake = Fake::default();
        let door = fake.door().await;
        let store = open(&door).await;
        let kind = "com.amazon.coral.service#InvalidSignatureException";
        let answer = Some((400, json!({ "__type": kind, "message": message }).to_string()));
        let met = AtomicUsize::new(0);
        door.rule(move |request, _| {
            match request.creates("o/") && met.fetch_add(1, Ordering::SeqCst) == 0 {
                true => Act::Fail(Failure { is_done: false, answer: answer.clone() }),
                false => Act::Pass,
            }
        });
        let told = store.commit(small("signed", 1)).await;
        assert_eq!(told.is_ok(), is_repeated, "{message}: {told:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_condition_is_on_the_bill() {
    let fake = Fake::default();
    let store = open(&fake.door().await).await;
    let first = batch("first", 1, [("k", large(4_500))]);
    commit_at_last(&store, &first).await;
    let before = metric(&store, "dynamodb_write_units");
    assert_eq!(store.settle_aborted(&id_of(&first)).await, Ok(committed(&first)));
    assert_eq!(metric(&store, "dynamodb_write_units") - before, 5, "the size of the existing item");
}
