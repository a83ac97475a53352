//! PHP keeps all processors busy, and no host fails.

use support::fpm::test_time;
use support::seed;

use super::Site;
use super::traffic::limit;

#[test]
fn a_traffic_peak_goes_unnoticed() {
    let mut site = Site::open(seed());
    site.violations.event = "the peak".into();
    assert!(site.tally.allowed < limit(), "the limit must be reached during the peak");
    site.peak(test_time());
    println!("{} pages", site.tally.pages);
    if site.tally.allowed != limit() {
        site.violations.add(&format!("a limit of {} allowed {} hits", limit(), site.tally.allowed));
    }
    site.close();
}
