//! `ephpm_kv_incr_within()` never sells an item twice. A file outside the store is the ledger.

use std::path::PathBuf;

use support::cluster::Cluster;
use support::cut::{self, Cut};
use support::load::wait;
use support::{PATIENCE, poll, size};

const ITEMS: usize = 500;

fn buyers() -> usize {
    size(1_200, 10_000)
}

struct Shop {
    cluster: Cluster,
    ledger: PathBuf,
}

impl Shop {
    fn open(mut cluster: Cluster) -> Self {
        cluster.hosts.iter_mut().for_each(|host| host.require("buyers.php"));
        cluster.hosts[0].run(&format!("ephpm_kv_set('stock', '{ITEMS}', kind: 'lock');"));
        cluster.wait_value("stock", ITEMS as i64);
        Self { ledger: cluster.path().join("ledger"), cluster }
    }

    fn owner(&mut self) -> usize {
        poll("an owner", PATIENCE, || {
            let owner = self.cluster.hosts[0].owner("stock");
            self.cluster.hosts.iter().position(|host| host.spec.name == owner).ok_or(owner)
        })
    }

    /// Starts at least so many buyers, spread over all hosts.
    fn start(&mut self, buyers: usize, pause_us: u32) {
        let each = buyers.div_ceil(2 * self.cluster.hosts.len());
        for host in &mut self.cluster.hosts {
            assert_eq!(host.run(&format!("buy('stock', '{}', {each}, {pause_us});", self.ledger.display())), "");
        }
    }

    fn finish(&mut self) {
        self.cluster.hosts.iter_mut().for_each(|host| wait(host, PATIENCE));
    }

    /// Sold, out of stock, undecided.
    fn answers(&self) -> [usize; 3] {
        let ledger = std::fs::read_to_string(&self.ledger).unwrap_or_default();
        ['s', 'o', 'u'].map(|letter| ledger.matches(letter).count())
    }

    /// Sends small groups of buyers until so many more items are sold.
    fn sell(&mut self, more: usize) {
        let goal = self.answers()[0] + more;
        poll("further sales", PATIENCE, || {
            self.start(12, 0);
            self.finish();
            if self.answers()[0] >= goal { Ok(()) } else { Err(format!("{:?}", self.answers())) }
        });
    }
}

#[test]
fn a_healthy_cluster_sells_exactly_the_stock() {
    let mut shop = Shop::open(Cluster::new(3));
    shop.start(buyers(), 0);
    shop.finish();
    assert_eq!(shop.answers(), [ITEMS, buyers().next_multiple_of(6) - ITEMS, 0]);
    shop.cluster.wait_value("stock", 0);
}

#[test]
fn a_cut_and_a_killed_owner_never_oversell_in_namespaces() {
    let mut shop = Shop::open(cut::cluster(&[("timeout_ms", "50"), ("conditional_timeout_ms", "200")]));
    shop.sell(20);
    let owner = shop.owner();
    shop.start(120, 5_000);
    let cut = Cut::off(&shop.cluster.hosts[owner]);
    shop.finish();
    shop.sell(40);
    assert!(shop.answers()[2] > 0, "the cut has refused no buyer");
    drop(cut);
    shop.sell(40);
    shop.cluster.wait_ready();

    let owner = shop.owner();
    shop.start(120, 5_000);
    shop.cluster.hosts.remove(owner).kill();
    shop.finish();
    shop.sell(20);
    poll("the stock is sold", PATIENCE, || {
        shop.start(buyers(), 0);
        shop.finish();
        if shop.answers()[1] > 0 { Ok(()) } else { Err(format!("{:?}", shop.answers())) }
    });
    for host in &mut shop.cluster.hosts {
        assert!(host.get("stock") >= 0, "the stock is below its bound");
    }
    let [sold, out_of_stock, undecided] = shop.answers();
    println!("{sold} sold, {out_of_stock} out of stock, {undecided} undecided");
    assert!(sold <= ITEMS);
    // Only an undecided buyer, or one of the two that were killed, can leave an item unsold.
    assert!(sold + undecided + 2 >= ITEMS);
}
