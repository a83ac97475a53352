<?php

// Installs a blog by WordPress's own functions.

declare(strict_types=1);

namespace Bench\Sites;

use WP_Session_Tokens;

define('WP_INSTALLING', true);
$_SERVER['HTTP_HOST'] = 'localhost';
require __DIR__ . '/config.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';

wp_install('A blog', 'admin', 'admin@example.invalid', false);
wp_set_current_user(1);
WP_Session_Tokens::get_instance(1)->update(SESSION_TOKEN, ['expiration' => time() + 86_400]);
update_option('permalink_structure', '/%postname%/');
update_option('rewrite_rules', '');
wp_delete_post(1, true);

$sentence = 'A reader comes to this page, and reads it to its end. ';
$paragraph = '<!-- wp:paragraph --><p>' . str_repeat($sentence, 8) . '</p><!-- /wp:paragraph -->';
foreach (range(1, 30) as $number) {
    $post = wp_insert_post([
        'post_title' => "Article $number",
        'post_content' => str_repeat($paragraph, 6),
        'post_status' => 'publish',
        'post_date' => sprintf('2020-01-%02d 12:00:00', $number),
        'post_category' => [wp_create_category('Category ' . $number % 5)],
        'tags_input' => ['Tag ' . $number % 7, 'Topic ' . $number % 11],
        'meta_input' => ['description' => $sentence, 'rating' => $number],
    ]);
    foreach (range(1, 5) as $reader) {
        wp_insert_comment([
            'comment_post_ID' => $post,
            'comment_author' => "Reader $reader",
            // Without an address, WordPress 6 picks a random server for the avatar.
            'comment_author_email' => "reader$reader@example.invalid",
            'comment_content' => $sentence,
            'comment_date' => "2020-02-0$reader 12:00:00",
        ]);
    }
}
// These stand for the autoloaded settings of plugins.
foreach (range(1, 200) as $number) {
    add_option("plugin_setting_$number", bin2hex(random_bytes(250)));
}
$title = 'WordPress ' . get_bloginfo('version') . ', ' . get_stylesheet();
file_put_contents((string) WP_CONTENT_DIR . '/title', $title);
