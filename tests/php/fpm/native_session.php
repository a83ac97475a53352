<?php
// A visit with the module's own session handler: counts the visits of this session, and may have it open for a while.
if ($_GET['id'] ?? '') {
    session_id($_GET['id']);
}
$opened = @session_start();
if (!$opened) {
    echo "refused\n", error_get_last()['message'];
    return;
}
if ($_GET['count'] ?? 1) {
    $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
}
if (isset($_GET['gate'])) {
    // The session stays open until the test removes this file.
    for (touch($_GET['gate']); file_exists($_GET['gate']);) {
        usleep(5000);
    }
}
usleep((int)(1e6 * (float)($_GET['hold'] ?? 0)));
if ($_GET['die'] ?? 0) {
    posix_kill(getmypid(), 9);
}
$id = session_id();
$visits = $_SESSION['visits'] ?? 0;
error_clear_last();
@session_write_close();
$written = error_get_last() === null;
echo $id, "\n", $visits, "\n", $written ? 'written' : 'lost', "\n", ephpm_kv_pttl("session:{{$id}}");
