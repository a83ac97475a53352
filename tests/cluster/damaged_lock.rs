//! PHP survives when a lock in the segment is overwritten while its node thread holds the lock.

use support::cluster::Cluster;
use support::{PATIENCE, poll};

/// Overwrites a key's entry and the pointers in the node's lock, the second one in the header. The script recognises a
/// lock by its kind, which is stored twice.
const SPOIL: &str = r#"
    foreach (scandir('/proc/self/fd') as $number) {
        if (str_contains(is_link($link = "/proc/self/fd/$number") ? readlink($link) : '', 'memfd:ephpm_kv')) {
            $memory = fopen("php://fd/$number", 'r+b');
        }
    }
    stream_set_write_buffer($memory, 0);
    $image = '';
    while (strlen($image) < 32 << 20 && ($more = fread($memory, 1 << 20)) != '') { $image .= $more; }
    for ($locks = [], $at = 0; count($locks) < 2; $at += 8) {
        ['kind' => $kind, 'again' => $again] = unpack('x16/Vkind/x20/Vagain', $image, $at);
        if ($kind === 0x90 && $again === 0x90) { $locks[] = $at; }
    }
    // Take the last match: the header also holds the key, in a call cell.
    $entry = strrpos($image, 'key-to-be-spoilt');
    foreach ([[$locks[1] + 24, 16], [$entry - 64, 128]] as [$at, $len]) {
        fseek($memory, $at);
        fwrite($memory, str_repeat("\xee", $len));
    }
    echo 'spoilt';"#;

#[test]
fn a_process_survives_damage_to_a_lock_that_its_node_holds() {
    let mut cluster = Cluster::new(2);
    let host = &mut cluster.hosts[0];
    host.incr("key-to-be-spoilt", 1);
    assert_eq!(host.run(SPOIL), "spoilt");
    assert!(host.run("var_dump(ephpm_kv_get('key-to-be-spoilt'));").contains("memory is damaged"));
    poll("the node ends", PATIENCE, || match host.info().state.as_str() {
        "alone" => Ok(()),
        state => Err(state.to_owned()),
    });
    assert_eq!(host.run("var_dump(ephpm_kv_incr('another'));").matches("bool(false)").count(), 1);
    cluster.quit();
}
