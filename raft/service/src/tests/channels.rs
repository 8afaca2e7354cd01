//! Messages between nodes.

use steadfast_cluster::membership::changes::MembershipChangeRequest;
use steadfast_codec::types::Database;

use super::*;
use crate::events::pubsub::notifications::NotifyFlags;
use crate::events::pubsub::{Subscriber, SubscriptionKind};

fn subscribe_to_news(host: &SimHost) -> Subscriber {
    let mut subscriber = host.node.events().new_subscriber(|| panic!("he takes what comes"));
    subscriber.subscribe(SubscriptionKind::Channel, b"news");
    subscriber
}

async fn publish(host: &SimHost, number: usize) {
    let payload = number.to_string();
    let published = host.node.events().publish(SubscriptionKind::Channel, b"news", payload.as_bytes()).await;
    published.expect("a short name");
}

/// Returns the numbers that come until this one does.
async fn receive_until(subscriber: &mut Subscriber, last: usize) -> Vec<usize> {
    let mut numbers = Vec::new();
    while numbers.last() != Some(&last) {
        let told = timeout(PATIENCE, subscriber.messages_ready()).await;
        assert!(told.is_ok(), "nothing comes after {:?}", numbers.last());
        for delivery in subscriber.take_messages(1_000) {
            let text = str::from_utf8(&delivery.message.payload).expect("text");
            numbers.push(text.parse().expect("a number"));
        }
    }
    numbers
}

#[test]
fn pubsub_messages_reach_subscribers_at_every_node_in_order() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let mut listeners: Vec<_> = hosts.iter().map(subscribe_to_news).collect();
        for number in 0..5_000 {
            publish(&hosts[0], number).await;
        }
        for listener in &mut listeners {
            assert!(receive_until(listener, 4_999).await.into_iter().eq(0..5_000));
        }
        let names = [Bytes::from("news"), Bytes::from("other")];
        assert_eq!(hosts[1].node.events().cluster_subscriber_counts(SubscriptionKind::Channel, &names).await, [3, 0]);
        let here = hosts[1].node.for_cluster_clients();
        assert_eq!(here.events().cluster_subscriber_counts(SubscriptionKind::Channel, &names).await, [1, 0]);
        listeners.remove(1);
        let listened = hosts[1].node.events().cluster_active_channels(SubscriptionKind::Channel, b"n*").await;
        assert_eq!(Vec::from_iter(listened), ["news"]);
        assert!(here.events().cluster_active_channels(SubscriptionKind::Channel, b"n*").await.is_empty());
    });
}

#[test]
fn a_subscriber_gets_every_message_once_across_a_partition() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        wait_until_messages_are_numbered(&hosts).await;
        let mut listener = subscribe_to_news(&hosts[1]);
        for number in 0..100 {
            match number {
                // Frames arrive, and their answers do not.
                10 => fabric.cut_link("m1", "m0"),
                50 => fabric.partition("m0", "m1"),
                30 | 90 => fabric.heal_all(),
                _ => {}
            }
            publish(&hosts[0], number).await;
            sleep(Duration::from_millis(300)).await;
        }
        assert_eq!(receive_until(&mut listener, 99).await, Vec::from_iter(0..100));
    });
}

#[test]
fn a_node_that_has_lost_messages_drops_the_subscribers_that_were_there_for_them() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        wait_until_messages_are_numbered(&hosts).await;
        let (early, mut dropped) = subscribe_until_dropped(&hosts[1]);
        fabric.partition("m0", "m1");
        publish(&hosts[0], 0).await;
        sleep(Duration::from_secs(90)).await;
        let mut late = subscribe_to_news(&hosts[1]);
        fabric.heal_all();
        assert_eq!(timeout(PATIENCE, dropped.recv()).await, Ok(Some(())), "it learns so without a later message");
        publish(&hosts[0], 1).await;
        assert_eq!(receive_until(&mut late, 1).await, [1]);
        assert_eq!(early.queued_count(), 0);
    });
}

#[test]
fn a_new_node_drops_the_subscribers_that_have_missed_a_message_before_it_was_known() {
    with_hosts(4, |hosts, _fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        wait_until_messages_are_numbered(&hosts[..3]).await;
        let (_early, mut dropped) = subscribe_until_dropped(&hosts[3]);
        publish(&hosts[0], 0).await;
        sleep(Duration::from_secs(1)).await;
        let mut late = subscribe_to_news(&hosts[3]);
        hosts[0].run_change(&MembershipChangeRequest::Add { peer: host_address(3) }).await;
        assert_eq!(timeout(PATIENCE, dropped.recv()).await, Ok(Some(())), "it learns so without a later message");
        publish(&hosts[0], 1).await;
        assert_eq!(receive_until(&mut late, 1).await, [1]);
    });
}

/// Returns a subscriber, and what says whether it was dropped.
fn subscribe_until_dropped(host: &SimHost) -> (Subscriber, tokio::sync::mpsc::Receiver<()>) {
    let (on_drop, dropped) = tokio::sync::mpsc::channel(1);
    let mut subscriber = host.node.events().new_subscriber(move || on_drop.try_send(()).expect("the test waits"));
    subscriber.subscribe(SubscriptionKind::Channel, b"news");
    (subscriber, dropped)
}

/// Has a script publish the next number, after `zeros` that do not change it.
async fn publish_next(host: &SimHost, zeros: usize) {
    let script = format!("redis.call('PUBLISH', 'news', string.rep('0', {zeros}) .. redis.call('INCR', 'count'))");
    let call = host.node.commands().parse_call(Database::ZERO, b"EVAL", vec![script.into(), "0".into()]).unwrap();
    let replies =
        host.node.keys().run_calls(&mut vec![call], ReadConsistency::Linearizable, Instant::now() + PATIENCE).await;
    assert_eq!(replies.unwrap().body, [steadfast_state::entry::call::RedisReply::Nil]);
}

#[test]
fn the_next_leader_sends_the_messages_that_a_dead_one_could_not() {
    let oversized = 2 * limits::ENTRY_BYTES_MAX;
    for (zeros, has_begun) in [(0, true), (oversized, true), (oversized, false)] {
        with_hosts(3, |mut hosts, fabric| async move {
            let (leader, away) = bootstrap_one_shard(&hosts).await;
            wait_until_messages_are_numbered(&hosts).await;
            let (mut listener, mut dropped) = subscribe_until_dropped(&hosts[away]);
            if has_begun {
                publish_next(&hosts[away], zeros).await;
                assert_eq!(receive_until(&mut listener, 1).await, [1]);
            }
            fabric.partition(&format!("m{leader}"), &format!("m{away}"));
            publish_next(&hosts[leader], zeros).await;
            fabric.crash_host(&format!("m{leader}"));
            hosts.remove(leader).crash().await;
            publish_next(&hosts[0], 0).await;
            if zeros == 0 {
                assert_eq!(receive_until(&mut listener, 3).await, [2, 3]);
            } else {
                assert_eq!(timeout(PATIENCE, dropped.recv()).await, Ok(Some(())), "no entry had room for the message");
            }
        });
    }
}

#[test]
fn a_node_that_has_ended_with_undelivered_messages_has_their_subscribers_dropped() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        wait_until_messages_are_numbered(&hosts).await;
        let (_listener, mut dropped) = subscribe_until_dropped(&hosts[1]);
        let mut publisher = hosts.remove(0);
        for is_lost in [false, true] {
            fabric.partition("m0", "m1");
            publish(&publisher, 0).await;
            if !is_lost {
                fabric.heal_all();
                sleep(Duration::from_secs(10)).await;
            }
            publisher = publisher.crash_and_restart(&fabric, 0).await;
            fabric.heal_all();
            assert_eq!(timeout(PATIENCE, dropped.recv()).await.is_ok(), is_lost);
        }
    });
}

async fn wait_until_messages_are_numbered(hosts: &[SimHost]) {
    while !hosts.iter().all(|it| it.node.cluster_has(steadfast_codec::Feature::NumberedMessages)) {
        sleep(Duration::from_millis(10)).await;
    }
}

#[test]
fn publishers_wait_only_briefly_for_a_stuck_node() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let mut listener = subscribe_to_news(&hosts[2]);
        fabric.cut_link("m0", "m1");
        let started = Instant::now();
        let payload = vec![7; 1 << 20];
        for _ in 0..3 * limits::RELAYED_BYTES_MAX / payload.len() {
            let published = hosts[0].node.events().publish(SubscriptionKind::Channel, b"news", &payload).await;
            assert_eq!(published, Ok(0));
            while listener.take_messages(1).is_empty() {
                listener.messages_ready().await;
            }
        }
        assert!(started.elapsed() < Duration::from_secs(3), "{:?}", started.elapsed());
    });
}

#[test]
fn notifications_reach_every_node_once_and_outlive_a_restart() {
    with_hosts(4, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        for host in &hosts {
            host.wait_until_ready().await;
        }
        let mut listeners: Vec<_> = hosts.iter().map(subscribe_to_news).collect();
        listeners.iter_mut().for_each(|it| it.subscribe(SubscriptionKind::Channel, b"__keyevent@0__:set"));
        let flags = NotifyFlags::parse(b"E$").unwrap();
        hosts[0].node.events().set_notify_flags(flags, Instant::now() + PATIENCE).await.unwrap();
        for (number, host) in hosts.iter().enumerate() {
            host.node.keys().write(put_command(&number.to_string(), 1), Instant::now() + PATIENCE).await.unwrap();
        }
        for listener in &mut listeners {
            assert_eq!(receive_until(listener, 3).await, [0, 1, 2, 3]);
        }
        let restarted = hosts.remove(0).crash_and_restart(&fabric, 0).await;
        let learned = async {
            while restarted.node.events().notify_flags() != flags {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(PATIENCE, learned).await.expect("its peers send the setting");
        restarted.node.events().set_notify_flags(NotifyFlags::default(), Instant::now() + PATIENCE).await.unwrap();
        assert!(hosts.iter().all(|host| host.node.events().notify_flags() == NotifyFlags::default()));
    });
}

#[test]
fn a_message_that_exceeds_a_frame_reaches_other_nodes_in_order() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let mut listener = subscribe_to_news(&hosts[1]);
        let large = "0".repeat(limits::FRAME_BYTES_MAX) + "1";
        publish(&hosts[0], 0).await;
        hosts[0]
            .node
            .events()
            .publish(SubscriptionKind::Channel, b"news", large.as_bytes())
            .await
            .expect("a short name");
        publish(&hosts[0], 2).await;
        assert_eq!(receive_until(&mut listener, 2).await, [0, 1, 2]);
    });
}

#[test]
fn subscribers_are_dropped_when_a_dead_node_is_replaced_but_not_a_live_one() {
    for is_dead in [false, true] {
        with_hosts(4, |mut hosts, _| async move {
            hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
            let (_listener, mut dropped) = subscribe_until_dropped(&hosts[1]);
            if is_dead {
                hosts.remove(2).crash().await;
                sleep(Duration::from_secs(3)).await;
            }
            hosts[0].run_change(&MembershipChangeRequest::Replace { node: NodeId(3), peer: host_address(3) }).await;
            assert_eq!(timeout(PATIENCE, dropped.recv()).await.is_ok(), is_dead);
        });
    }
}
