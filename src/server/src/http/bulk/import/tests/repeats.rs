//! Tests of which requests may be sent again, and of which count as repeats.

use super::*;

#[test]
fn a_request_that_has_added_items_to_an_earlier_collection_invites_no_repeat() {
    crate::resp::tests::with_node(1, async |node| {
        let (staged, in_place) = ("steadfast-import-part", ("accept", "*/*"));
        for (first, second, lines) in
            [((staged, "7; continued"), (staged, "7; continues; continued"), 2), (in_place, in_place, 3)]
        {
            send_import(&node, 2, first, &LINES_OF_EACH_KIND[3..4]).await;
            let more = Ok::<_, std::io::Error>(Bytes::from(text_of(&LINES_OF_EACH_KIND[4..])));
            let body = Body::from_stream(stream::iter([more]).chain(stream::pending()));
            let phase = tokio::sync::watch::Sender::default();
            let (draining, request) =
                (DrainSignal::new(phase.subscribe(), None), import_request("first_line=3", second, body));
            let import = Box::pin(run_import(&node, draining, ClientMemoryBudget::new(0), request));
            let (ended, ()) = tokio::join!(import, async {
                sleep(2 * WINDOW_TIME_MAX).await;
                phase.send_replace(ShutdownPhase::Draining);
            });
            let failure = ended.unwrap_err();
            assert_eq!((failure.problem.code.as_str(), failure.lines), ("import-stopped", lines));
        }
    });
}

#[test]
fn a_request_with_a_part_of_an_import_takes_no_idempotency_key() {
    crate::resp::tests::with_node(1, async |node| {
        send_import(&node, 2, ("steadfast-import-part", "7; continued"), &LINES_OF_EACH_KIND[3..4]).await;
        let mut request = import_request("first_line=3", JOB, text_of(&LINES_OF_EACH_KIND[4..]).into());
        request.headers_mut().insert("steadfast-import-part", HeaderValue::from_static("7; continues; continued"));
        let code = try_request(&node, request).await.err().map(|failure| failure.problem.code);
        assert_eq!(code.as_deref(), Some("bad-parameter"));
    });
}

#[test]
fn the_sections_after_a_corrected_one_are_stored_again() {
    crate::resp::tests::with_node(1, async |node| {
        let [one, two, last] = ["1", "22", "333"].map(|value| format!(r#"{{"key": "plain", "value": "{value}"}}"#));
        let [wrong, corrected] =
            [&one, &two].map(|first| spread(&[first.as_str()], SECTION_LINES_MAX, &[last.as_str()]));
        for lines in [&wrong, &corrected] {
            send_import(&node, 2, JOB, lines).await;
            assert_replies(&node, &[("STRLEN plain", 3), ("DEL plain", 1)]).await;
        }
        send_import(&node, 2, JOB, &corrected).await;
        let last_line = u64::try_from(SECTION_LINES_MAX).unwrap() + 3;
        send_import(&node, last_line, JOB, &[last.as_str()]).await;
        assert_replies(&node, &[("EXISTS plain", 0)]).await;
    });
}

// A section is stored before the next has arrived, so it must be judged without the later ones.
#[test]
fn an_import_is_a_repeat_up_to_its_first_section_that_differs() {
    crate::resp::tests::with_node(1, async |node| {
        let [plain, timed, set, ..] = LINES_OF_EACH_KIND;
        for (last, stored) in [(timed, 1), (set, 0)] {
            send_import(&node, 2, JOB, &spread(&[plain], SECTION_LINES_MAX, &[last])).await;
            assert_replies(&node, &[("DEL plain", stored)]).await;
        }
        assert_replies(&node, &[("EXISTS timed set", 2)]).await;
    });
}
