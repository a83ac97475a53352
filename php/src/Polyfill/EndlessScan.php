<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** Notices a script that feeds the last cursor of a scan back. src/php/endless_scan.rs explains the rules. */
final class EndlessScan
{
    private const SPINS_TO_WARN = 100;
    private const PAUSE_NS = 1_000_000;
    private const SCANS_TO_LOG = 1_000;

    private static ?self $series = null;

    /** @var list<string> */
    private array $lastPage = [];
    /** When the latest scan ended, in nanoseconds; null while one runs. */
    private ?float $ended = null;
    private bool $beganAtOnce = false;
    private int $scans = 0;
    private int $spins = 0;

    private function __construct(private readonly string $pattern)
    {
    }

    /** Notes a call with an integer cursor. Returns the series of scans that it belongs to. */
    public static function pageBegins(string $pattern): self
    {
        $series = self::$series;
        if ($series === null || $series->pattern !== $pattern) {
            $series = self::$series = new self($pattern);
        }
        if ($series->ended !== null) {
            $series->beganAtOnce = (float) hrtime(true) - $series->ended < self::PAUSE_NS;
            $series->ended = null;
        }
        return $series;
    }

    /**
     * Notes that the call returns the cursor 0. This may raise a warning.
     *
     * @param list<string> $lastPage
     */
    public function scanEnds(array $lastPage): void
    {
        if ($this->spins === self::SPINS_TO_WARN) {
            return;
        }
        $isSpin = $this->beganAtOnce && $lastPage === $this->lastPage;
        $this->spins = $isSpin ? $this->spins + 1 : max(0, $this->spins - 1);
        $this->scans++;
        $this->lastPage = $lastPage;
        $this->ended = (float) hrtime(true);
        if ($this->spins === self::SPINS_TO_WARN) {
            trigger_error("ephpm_kv_scan(): {$this->message()}", E_USER_WARNING);
        } elseif ($this->scans === self::SCANS_TO_LOG) {
            error_log("ephpm_kv: {$this->message()}");
        }
    }

    private function message(): string
    {
        $pattern = Fault::shown(Finder::masked($this->pattern));
        return 'a finished scan begins again and again: it ends with the integer 0. '
            . "If the loop waits for \"0\", begin it with \"0\" (pattern \"$pattern\")";
    }
}
