<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\SessionPair;
use Ephpm\Kv\Symfony\Bundle\SessionHandler;
use Illuminate\Session\ArraySessionHandler;
use PHPUnit\Framework\TestCase;

/** A request uses two ids, as with `session_create_id()`, or to end a session on another device. */
final class SymfonySessionHandlerTest extends TestCase
{
    /** @var list<\SessionHandlerInterface> */
    private array $stores;
    private SessionHandler $handler;

    protected function setUp(): void
    {
        $this->stores = [$ours, $old] = [new ArraySessionHandler(10), new ArraySessionHandler(10)];
        $pair = new SessionPair($ours, $old, true, strval(...), locks: true);
        $pair->write('anne', 'cart');
        $this->handler = new SessionHandler($pair);
        $this->handler->open('', 'shop');
    }

    public function testASessionEndsAfterTheCheckOfANewId(): void
    {
        $this->handler->read('anne');
        $this->handler->validateId('new');
        $this->handler->updateTimestamp('anne', 'not encrypted');
        $this->assertBothHave('cart');
        $this->handler->destroy('anne');
        $this->assertBothHave('');
    }

    public function testASessionThatWasNotReadEnds(): void
    {
        $this->handler->read('new');
        $this->handler->destroy('anne');
        $this->assertBothHave('');
    }

    private function assertBothHave(string $data): void
    {
        $this->assertSame([$data, $data], [$this->stores[0]->read('anne'), $this->stores[1]->read('anne')]);
    }
}
