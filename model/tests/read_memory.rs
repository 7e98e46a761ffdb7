//! How clients share the memory for reads. A program of its own, because the limit holds for the whole process.

use std::cell::Cell;

use model::heap::{self, ReadMemory};

const MIB: usize = 1 << 20;

thread_local! {
    static CLIENT: Cell<u64> = const { Cell::new(0) };
}

fn read_of(client: u64, bytes: usize) -> Option<ReadMemory> {
    CLIENT.set(client);
    Some(ReadMemory::default()).filter(|read| read.resize(bytes))
}

#[test]
fn the_reads_of_one_client_leave_room_and_end_before_those_of_a_lighter_one() {
    heap::identify_clients_with(|| CLIENT.get());
    heap::set_holder_bytes_max(1200 * MIB);
    let heavy = Vec::from_iter(std::iter::from_fn(|| read_of(1, 10 * MIB)));
    assert_eq!(heavy.len(), 90);

    let light = read_of(2, 200 * MIB).expect("room beside the heavy client");
    assert!(read_of(1, ReadMemory::SMALL_BYTES).is_some(), "the heavy client still gets small reads");
    // A running read asks again at each of its checks.
    let going_on = heavy.iter().filter(|read| read.resize(read.bytes())).count();
    assert_eq!(going_on, 75);
    assert!(light.resize(300 * MIB));

    drop((heavy, light));
    assert_eq!(ReadMemory::all(), 0);
    assert!(read_of(1, 900 * MIB).is_some());
}
