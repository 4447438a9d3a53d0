//! Links to ringbolt servers that are older than the previous release are refused.

use super::world::{SECOND, World, hub, leaf, member, publish, with_gateways};
use ringbolt_shard::cluster::LinkSettings;

/// The settings of hosts 0 and 1, for a route, a leaf link and a gateway.
fn pairs() -> [[LinkSettings; 2]; 3] {
    [
        [member(0, "c", &[0, 1]), member(1, "c", &[0, 1])],
        [hub(0), leaf(hub(1), 0)],
        [(0, "east", "west"), (1, "west", "east")].map(|(host, own, other)| {
            with_gateways(member(host, own, &[]), (host, own), &[(other, 1 - host)])
        }),
    ]
}

#[test]
fn only_a_peer_before_0_6_0_is_refused_with_the_way_to_upgrade() {
    for (version, is_linked) in [("0.1.0", false), ("0.5.0+demo", false), ("0.6.0", true), ("0.10.0", true)] {
        for (settings, older) in pairs().iter().flat_map(|pair| [(pair, 0), (pair, 1)]) {
            let mut world = World::new(0);
            world.versions.insert(older, version);
            (0..).zip(settings).for_each(|(host, own)| world.start(host, own));
            let subscriber = world.client(0, "", "SUB a 1\r\n");
            world.run(5 * SECOND);
            world.client(1, "", &publish("a", "", "x"));
            world.run(SECOND);
            assert_eq!(world.messages(subscriber).len(), usize::from(is_linked), "{version} on host {older}");
            assert_eq!(world.logged("upgrade the older servers to 0.6.0") == 0, is_linked, "{:?}", world.log);
        }
    }
}
