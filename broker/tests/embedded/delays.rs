//! Delayed messages among immediate ones, and jumps of the wall clock.

use folio_broker::SubscriptionOptions;

use crate::helpers::{HOUR, SECOND, broker};

/// Returns how many messages arrive out of `count`, of which those matching `is_delayed` are due in a day.
fn delivered(count: u32, is_delayed: fn(u32) -> bool, configure: fn(&mut SubscriptionOptions)) -> usize {
    let house = broker();
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared().configure(configure));
    let producer = house.producer();
    for number in 0..count {
        let message = producer.message("hello");
        house.ok(if is_delayed(number) { message.deliver_after(24 * HOUR) } else { message }.enqueue());
    }
    house.ok(producer.flush());
    house.drain(&consumer).len()
}

#[test]
fn immediate_messages_between_delayed_ones_all_arrive() {
    assert_eq!(delivered(200_000, |number| number % 2 == 1, |_| ()), 100_000);
    assert_eq!(delivered(4_000, |number| number % 2 == 1, |options| options.max_same_delay = 100), 2_000);
}

#[test]
fn immediate_messages_after_a_long_run_of_delayed_ones_arrive() {
    assert_eq!(delivered(60_010, |number| number < 60_000, |_| ()), 10);
}

#[test]
fn a_delayed_message_follows_jumps_of_the_wall_clock() {
    let house = broker();
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared());
    house.ok(house.producer().message("due").deliver_after(HOUR).send());
    house.pass(10 * SECOND, SECOND);
    assert_eq!(house.drain(&consumer), [""; 0]);
    house.jump(2 * HOUR);
    house.wait(2 * SECOND);
    assert_eq!(house.drain(&consumer), ["due"]);
}

#[test]
fn the_longest_delay_does_not_wrap_around() {
    let house = broker();
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared());
    house.ok(house.producer().message("never").deliver_after(std::time::Duration::MAX).send());
    house.wait(HOUR);
    assert_eq!(house.drain(&consumer), [""; 0]);
}
