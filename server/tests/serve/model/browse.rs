//! Reads a whole log through the console's message browser.

use super::state::Id;
use super::world::World;
use crate::console::send;
use crate::http::Response;

pub(super) fn browse(world: &mut World) -> Option<()> {
    let (name, is_backward) = (world.pick_log(|_, _| true)?, world.random.one_in(2));
    let first = if is_backward { "?from=newest" } else { "?from=oldest" };
    world.note(format_args!("browse {name}{first}"));
    let load = |query: &str| {
        let page = send(
            world.server.http_address(),
            "GET",
            &format!("/console/persistent/{name}/messages{query}"),
            "",
        );
        assert_eq!(page.status, 200, "{:?}", page.all("role=\"alert\"><bdi>", "</bdi>"));
        page
    };
    let pages = std::iter::successors(Some(load(first)), |page: &Response| Some(load(&page.next()?)));
    let mut shown: Vec<(Id, bool)> = Vec::new();
    for message in pages.flat_map(|page| page.all("class=\"id\" href=\"?from=id&amp;at=", "</article>")) {
        let mut numbers = message.split([':', '&']).map(|number| number.parse().unwrap());
        shown.push((
            (numbers.next().unwrap(), numbers.next().unwrap()),
            message.contains("transaction aborted"),
        ));
    }
    if is_backward {
        shown.reverse();
    }
    assert!(shown.is_sorted(), "{name}: {shown:?}");
    // Trimming may remove the earlier entries at any time.
    let log = world.model.log(&name);
    let retained = &log.entries[log.retained_from..];
    let expected = retained.iter().flat_map(|(id, message)| message.slots().map(|_| *id));
    let start = retained.first()?.0;
    let committed = shown.iter().filter(|(id, is_aborted)| *id >= start && !is_aborted).map(|(id, _)| *id);
    assert_eq!(committed.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "{name}");
    Some(())
}
