use folio_ledger::storage::Seed;

use super::*;

const BATCH: Position = Position { ledger: 1, entry: 0 };
const SIZE: u32 = 4;
const EVERY_INDEX: u64 = (1 << SIZE) - 1;

fn only(indexes: u64) -> Selection {
    Selection::Only(vec![indexes])
}

/// One batch, with clients that acknowledge as the Java client does.
struct World {
    copies: Copies,
    unacked: u64,
    /// The indexes that an application has acknowledged.
    processed: u64,
    /// Each copy that a client has, with the indexes that the application has yet to acknowledge.
    open: Vec<(ClientId, u64)>,
    spared_acks: u32,
}

impl World {
    fn deliver(&mut self, client: ClientId, held: u64) {
        let given = self.unacked & !held;
        if given != 0 {
            self.copies.record(BATCH, client, SIZE, &only(given), &only(self.unacked));
            self.open.push((client, given));
        }
    }

    fn acknowledge(&mut self, copy: usize, indexes: u64) {
        let (client, before) = self.open[copy];
        let remaining = before & !indexes;
        if remaining == before {
            return;
        }
        self.processed |= before & indexes;
        self.open[copy].1 = remaining;

        let spared = self.copies.interpret(BATCH, client, &[remaining]).spared.to_mask(SIZE)[0];
        self.spared_acks += u32::from(self.unacked & spared & !remaining != 0);
        self.unacked &= spared;
        self.copies.settle(BATCH, &only(self.unacked));
    }
}

#[test]
fn acknowledgements_cover_only_processed_messages_and_eventually_all() {
    let mut spared_acks = 0;
    for number in 0..5_000 {
        let seed = &mut Seed::new(number);
        let copies = Copies::default();
        let mut world = World { copies, unacked: EVERY_INDEX, processed: 0, open: Vec::new(), spared_acks };

        for _ in 0..20 {
            let client = ClientId(seed.happens(300).into());
            let indexes = seed.below(EVERY_INDEX + 1);
            match seed.below(8) {
                0..3 => world.deliver(client, indexes),
                3 => world.copies = Copies::parse(&world.copies.encode(1_000)).expect("the text is valid"),
                _ if world.open.is_empty() => {}
                _ => {
                    let copy = usize::try_from(seed.below(world.open.len() as u64)).expect("it is an index");
                    world.acknowledge(copy, indexes);
                }
            }
            assert_eq!(world.unacked | world.processed, EVERY_INDEX, "seed {number} has lost a message");
        }

        for _ in 0..=world.open.len() {
            world.deliver(ClientId(0), 0);
            world.acknowledge(world.open.len() - 1, EVERY_INDEX);
        }
        assert_eq!((world.unacked, world.copies.last()), (0, None), "seed {number}");
        spared_acks = world.spared_acks;
    }
    assert!(spared_acks > 5_000, "{spared_acks}");
}

/// Every transaction is aborted here, so only plain acknowledgements may take effect.
#[test]
fn running_ack_sets_never_let_a_plain_acknowledgement_cover_an_aborted_message() {
    let client = ClientId(0);
    let mut spared_acks = 0;
    for number in 0..20_000 {
        let seed = &mut Seed::new(number);
        let copies = Copies::default();
        let mut world = World { copies, unacked: EVERY_INDEX, processed: 0, open: Vec::new(), spared_acks };

        for _ in 0..24 {
            let unacked = only(world.unacked);
            if world.open.is_empty() || seed.happens(100) {
                world.copies.record(BATCH, client, SIZE, &Selection::All, &unacked);
                world.open.push((client, EVERY_INDEX));
            }

            let copy = usize::try_from(seed.below(world.open.len() as u64)).expect("it is an index");
            let index = 1 << seed.below(SIZE.into());
            if seed.happens(500) {
                world.acknowledge(copy, index | 1 << seed.below(SIZE.into()));
            } else if world.open[copy].1 & index != 0 {
                world.open[copy].1 &= !index;
                let remaining = world.open[copy].1;
                if remaining != 0 {
                    world.copies.record_running(BATCH, client, SIZE, Some(vec![remaining]), &unacked);
                }
            }
            assert_eq!(world.unacked | world.processed, EVERY_INDEX, "seed {number} has lost a message");
        }
        spared_acks = world.spared_acks;
    }
    assert!(spared_acks > 10_000, "{spared_acks}");
}

#[test]
fn ack_set_that_fits_two_aborted_copies_is_applied_when_it_has_outnumbered_them() {
    let client = ClientId(1);
    let mut copies = Copies::default();
    for remaining in [0b110, 0b101] {
        copies.record_running(BATCH, client, 3, Some(vec![remaining]), &Selection::All);
    }

    let mut redeliver_and_acknowledge = || {
        copies.record(BATCH, client, 3, &Selection::All, &only(0b011));
        copies.interpret(BATCH, client, &[0b100])
    };
    for _ in 0..2 {
        assert_eq!(redeliver_and_acknowledge(), Coverage { spared: only(0b111), is_ambiguous: true });
    }
    assert_eq!(redeliver_and_acknowledge(), Coverage { spared: only(0b100), is_ambiguous: false });
}

#[test]
fn repeated_acknowledgement_does_not_cover_what_was_never_given() {
    let mut copies = Copies::default();
    copies.record(BATCH, ClientId(1), 2, &only(0b10), &Selection::All);

    for client in [1, 1, 1, 2].map(ClientId) {
        assert_eq!(
            copies.interpret(BATCH, client, &[]),
            Coverage { spared: only(0b01), is_ambiguous: false }
        );
    }
}

#[test]
fn batch_whose_record_was_not_stored_needs_a_new_copy() {
    let client = ClientId(1);
    let mut copies = Copies::default();
    copies.record(BATCH, client, 2, &only(0b10), &Selection::All);
    let mut copies = Copies::parse(&copies.encode(0)).expect("the text is valid");
    assert!(!copies.tracks(BATCH, ClientId(2)) && !copies.tracks(BATCH.next(), client));
    assert_eq!(copies.interpret(BATCH, client, &[]).spared, Selection::All);

    copies.record(BATCH, client, 2, &Selection::All, &Selection::All);
    assert_eq!(copies.interpret(BATCH, client, &[]), Coverage { spared: only(0b11), is_ambiguous: true });
    assert!(copies.interpret(BATCH, client, &[]).spared.is_empty());
}

#[test]
fn copy_with_placeholders_limits_a_whole_acknowledgement_until_the_next_copy() {
    let client = ClientId(1);
    let mut copies = Copies::default();
    for _ in 0..5 {
        copies.record(BATCH, client, 2, &only(0b10), &Selection::All);
        copies.mark_placeholders(BATCH, &only(0b10));
    }
    let mut copies = Copies::parse(&copies.encode(100)).expect("the text is valid");
    assert_eq!(copies.interpret(BATCH, client, &[]).spared, only(0b01));

    copies.record(BATCH, client, 2, &only(0b01), &only(0b01));
    assert_eq!(copies.interpret(BATCH, client, &[]).spared, only(0b10));
}

#[test]
fn stored_form_is_stable() {
    let text = " 1:0,7,70,1,1*,2*a.1 ?1:5,2:9,128";
    assert_eq!(Copies::parse(text).map(|copies| copies.encode(100)).as_deref(), Some(text));
    assert!(["1:0", "1:0,7,2,0,1", "?1:0,x,1"].map(Copies::parse).iter().all(Option::is_none));
}

#[test]
fn batch_is_doubtful_when_only_spared_messages_are_deliverable() {
    let client = ClientId(1);
    let mut copies = Copies::default();
    copies.record(BATCH, client, SIZE, &only(0b1110), &Selection::All);
    copies.record(BATCH, client, SIZE, &Selection::All, &Selection::All);
    assert!(!copies.is_doubtful(BATCH, client, &only(0b0001)), "nothing was acknowledged");

    copies.interpret(BATCH, client, &[0b1100]);
    assert!(copies.is_doubtful(BATCH, client, &only(0b0001)));
    assert!(!copies.is_doubtful(BATCH, client, &only(0b0101)), "the client has yet to process index 2");
    assert!(!copies.is_doubtful(BATCH, client, &only(0)));
    assert!(!copies.is_doubtful(BATCH, ClientId(2), &only(0b0001)));

    copies.record(BATCH, client, SIZE, &only(0b1001), &only(0b1001));
    assert!(!copies.is_doubtful(BATCH, client, &only(0b0001)), "the new copy has index 0");
}

#[test]
fn unknown_copy_costs_one_redelivery_of_a_copy_with_placeholders() {
    const HELD: u64 = 1 << 15;
    let client = ClientId(1);
    let given = only(HELD - 2);
    let mut copies = Copies::unknown_through(BATCH);

    for is_redelivery in [false, true] {
        copies.record(BATCH, client, 16, &given, &only(0xfffe));
        copies.mark_placeholders(BATCH, &given);
        for acked in 2..15 {
            copies.interpret(BATCH, client, &[0xffff >> acked << acked]);
            assert!(!copies.is_doubtful(BATCH, client, &given));
        }

        let last = copies.interpret(BATCH, client, &[HELD]);
        assert_eq!(last.spared, only(if is_redelivery { HELD } else { 0xffff }));
        assert_eq!(copies.is_doubtful(BATCH, client, &given), !is_redelivery);
    }
}
