<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * An operator's logout while the old store is the primary, and the choice of a pair.
 *
 * @group servers
 */
final class SessionPairTest extends TestCase
{
    /** Each defines `$start()`, which opens one visitor's session with the store `$old`. */
    private const FRAMEWORKS = [
        'Laravel' => <<<'END'
            $start = function () use ($old, &$id) {
                $ours = new Ephpm\Kv\Laravel\SessionHandler('shop', 600, fn() => 'anne');
                $pair = new Ephpm\Kv\Laravel\PairedSessionHandler($ours, $old, false);
                return tap(new Illuminate\Session\Store('shop', $pair, $id))->start();
            };
            END,
        'Symfony' => <<<'END'
            $start = function () use ($old, &$id) {
                $storage = new NativeSessionStorage([], Sessions::handler('old+ephpm_kv', fn() => $old));
                $session = tap(new Session($storage))->setId($id);
                $session->start();
                ephpm_kv_session_user('anne');
                return $session;
            };
            END,
    ];
    private const OLD_STORE = <<<'END'
        $old = @new class (10) extends Illuminate\Session\ArraySessionHandler {
            public array $beforeWrite = [];
            public function write($id, $data): bool
            {
                return value(array_pop($this->beforeWrite)) !== false && parent::write($id, $data);
            }
        };
        $id = str_repeat('a', 40);
        END;

    /**
     * @testWith ["Laravel", "false"]
     *           ["Laravel", "throw new RuntimeException()"]
     *           ["Symfony", "false"]
     *           ["Symfony", "throw new RuntimeException()"]
     */
    public function testALogoutOutlastsAFailureOfTheOldStore(string $framework, string $failure): void
    {
        $this->assertLogoutHolds($framework, '$old->beforeWrite = [fn() => ' . $failure . '];
            try { $start(); } catch (RuntimeException) { session_abort(); }
            echo $old->beforeWrite ? "no failure " : "";');
    }

    public function testALogoutOutlastsASimultaneousRequestOfLaravel(): void
    {
        $this->assertLogoutHolds('Laravel', '
            $old->beforeWrite = [function () use ($start, &$second) { $second = $start(); }];
            $start()->save();
            $second->save();');
    }

    public function testALogoutOutlastsANewIdInSymfony(): void
    {
        $this->assertLogoutHolds('Symfony', '$session = $start();
            $session->set("user", "anne");
            $session->save();
            $session->start();
            ephpm_kv_end_sessions("anne");
            $session->migrate(true);
            $session->save();
            $id = $session->getId();');
    }

    public function testPhpCanMakeAndCheckIdsThroughLaravelsHandler(): void
    {
        $said = self::script('session_set_save_handler(new Ephpm\Kv\Laravel\SessionHandler("shop", 60, fn() => null));
            session_id($id = "planted");
            foreach ([1, 2] as $visit) {
                session_start(["use_strict_mode" => 1]);
                echo session_id() === $id ? "kept " : "new ", $_SESSION["n"] = ($_SESSION["n"] ?? 0) + 1, " ";
                $id = session_id();
                session_write_close();
            }');
        $this->assertSame('new 1 kept 2 ', $said);
    }

    public function testTheBundleRefusesToPairAWrappedSaveHandler(): void
    {
        $said = self::script('Sessions::handler("old+ephpm_kv", fn() => new Handler\MarshallingSessionHandler(
            new Handler\StrictSessionHandler(new SessionHandler()), new Handler\IdentityMarshaller()));');
        $this->assertStringContainsString('MarshallingSessionHandler wraps a save handler of PHP', $said);
    }

    public function testTheBundleKeepsAPairThatWasSetForTheRequest(): void
    {
        $said = self::script('ini_set("session.save_handler", "files+ephpm_kv");
            foreach ([null, "ephpm_kv", null] as $stores) {
                $handler = Sessions::handler($stores, fn() => new SessionHandler());
                echo ini_get("session.save_handler"), " ";
                session_set_save_handler($handler);
            }');
        $this->assertSame('files+ephpm_kv ephpm_kv files+ephpm_kv ', $said);
    }

    /**
     * @testWith ["Files+ephpm_kv", 0]
     *           ["files + ephpm_kv", 2]
     *           ["files+ephpm-kv", 2]
     *           ["memcached+ephpm_kv", 2]
     */
    public function testCheckFindsASaveHandlerThatPhpLacks(string $name, int $faults): void
    {
        $host = new Server(['session.save_handler' => $name]);
        file_put_contents("$host->directory/pool.conf", "[www]\nphp_admin_value[session.save_handler] = $name\n");
        [$status, $said] = $host->shell('kv check pool.conf');
        $this->assertSame([min(1, $faults), $faults], [$status, substr_count($said, "\"$name\", so no")], $said);
    }

    private function assertLogoutHolds(string $framework, string $requests): void
    {
        $said = self::script(self::OLD_STORE . self::FRAMEWORKS[$framework] . '
            $visit = function ($user) use ($start, &$id) {
                $session = $start();
                echo $session->get("user", "nobody"), " ";
                $session->replace(["user" => $user]);
                $session->save();
                $id = $session->getId();
            };
            $visit("anne");
            echo ephpm_kv_end_sessions("anne"), " ";' . $requests . 'array_map($visit, ["bert", "bert"]);');
        $this->assertSame('nobody 1 nobody bert ', $said);
    }

    private static function script(string $code): string
    {
        return (new Server())->script('use Ephpm\Kv\Symfony\Bundle\Sessions;
            use Symfony\Component\HttpFoundation\Session\{Session, Storage\Handler, Storage\NativeSessionStorage};
            require "' . __DIR__ . '/ours.php";
            require "Illuminate/autoload.php";
            require "Symfony/Component/Cache/autoload.php";
            ob_start();' . $code);
    }
}
