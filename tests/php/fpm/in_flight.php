<?php
// A request that shows itself in the folder `dir`. It lasts for `ms`, or until the file `open` is there.
// It holds one of `most` file locks, which the kernel frees if it is killed. If all are taken, it creates the file `over`.
chdir($_GET['dir']);
flock($search = fopen('search', 'c'), LOCK_EX);
for ($number = 0; !flock($place = fopen("place-$number", 'c'), LOCK_EX | LOCK_NB);) {
    $number++;
}
fclose($search);
$number < $_GET['most'] || touch('over');
if (isset($_GET['ms'])) {
    usleep($_GET['ms'] * 1000);
} else {
    for (touch((string)getmypid()), $until = time() + 120; !file_exists('open') && time() < $until;) {
        usleep(5000);
    }
}
fclose($place);
http_response_code((int)($_GET['status'] ?? 200));
match ($_GET['end'] ?? '') {
    'exit' => exit,
    'throw' => throw new Exception(),
    'memory' => str_repeat('x', 1 << 30),
    'header' => header('Status: 401 Unauthorized'),
    '' => null,
};
