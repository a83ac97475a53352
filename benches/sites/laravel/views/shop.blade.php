<?php

// The page of the route /shop.

?>
<!DOCTYPE html>
<title>A shop</title>
<p>Hello, {{ auth()->user()->name }}. This is your visit {{ session('visits') }}, and view {{ $views }} of the page.</p>
<nav>
    @foreach ($prices as $cents)
        <p>Category {{ $loop->iteration }}, from {{ number_format($cents / 100, 2) }}</p>
    @endforeach
</nav>
@foreach ($shelves as $products)
    <section>
        @foreach ($products as $product)
            <h2>{{ $product->name }}: {{ number_format($product->cents / 100, 2) }}</h2>
            <p>{{ $product->summary }}</p>
        @endforeach
    </section>
@endforeach
