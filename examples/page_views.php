<?php
// Counts page views in memory, and moves them into SQLite, MariaDB or MySQL. Each view arrives exactly once.
//
//     require 'page_views.php';
//     PageViews::count('/pricing');                                   // in each request
//     (new PageViews(new PDO('sqlite:/var/lib/views.db')))->drain();  // from cron, on one host or on several
//
// The drain may be killed at any moment: one transaction stores a batch's amounts together with its number.
// Counters are never evicted, so count only pages that exist, not every URL that a client sends.
// They may have a TTL: a drain that runs at least every two days also gets the views of expired counters.

declare(strict_types=1);

final class PageViews
{
    private const PREFIX = 'views:';

    private readonly PDOStatement $add;

    /** Creates the tables if they are missing. The connection must throw its errors, as it does by default. */
    public function __construct(private readonly PDO $database)
    {
        [$text, $orAdd, $ignore] = match ($database->getAttribute(PDO::ATTR_DRIVER_NAME)) {
            'sqlite' => ['TEXT', 'ON CONFLICT (page) DO UPDATE SET views = views + excluded.views', 'OR IGNORE'],
            'mysql' => ['VARBINARY(1024)', 'ON DUPLICATE KEY UPDATE views = views + VALUES(views)', 'IGNORE'],
        };
        $database->exec("CREATE TABLE IF NOT EXISTS page_views (page $text PRIMARY KEY, views BIGINT NOT NULL)");
        $database->exec('CREATE TABLE IF NOT EXISTS page_views_drain (id INT PRIMARY KEY, batch BIGINT NOT NULL)');
        $database->exec("INSERT $ignore INTO page_views_drain VALUES (1, 0)");
        $this->add = $database->prepare("INSERT INTO page_views VALUES (?, ?) $orAdd");
    }

    public static function count(string $page): void
    {
        ephpm_kv_incr_async(self::PREFIX . $page);
    }

    /** Stores the views since the last run. False: the cluster could not answer, and the next run stores the rest. */
    public function drain(): bool
    {
        do {
            $this->database->beginTransaction();
            try {
                $drained = $this->storeNextBatch();
                $this->database->commit();
            } finally {
                if ($this->database->inTransaction()) {
                    $this->database->rollBack();
                }
            }
        } while ($drained !== false && $drained['more']);
        return $drained !== false;
    }

    /** @return array{batch: int, amounts: array<int>, more: bool}|false */
    private function storeNextBatch(): array|false
    {
        // This write locks the row. Otherwise a second drainer could read the same number, and store the same batch.
        $this->database->exec('UPDATE page_views_drain SET batch = batch WHERE id = 1');
        $committed = (int)$this->database->query('SELECT batch FROM page_views_drain WHERE id = 1')->fetchColumn();
        $drained = ephpm_kv_drain(self::PREFIX, $committed);
        if ($drained !== false) {
            foreach ($drained['amounts'] as $key => $amount) {
                $this->add->execute([substr($key, strlen(self::PREFIX)), $amount]);
            }
            $this->database->prepare('UPDATE page_views_drain SET batch = ? WHERE id = 1')->execute([$drained['batch']]);
        }
        return $drained;
    }
}
