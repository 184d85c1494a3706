<?php
// Runs an action on Laravel's queue and prints a job count: compat-laravel.php PORT ACTION COUNT.
// Without arguments, it only checks that the packages are installed.

require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';

if ($argc === 1) {
    exit(extension_loaded('redis') ? 0 : 1);
}

$container = new Illuminate\Container\Container();
$servers = ['default' => ['host' => '127.0.0.1', 'port' => (int) $argv[1]]];
$redis = new Illuminate\Redis\RedisManager($container, 'phpredis', $servers);
$queue = new Illuminate\Queue\RedisQueue($redis);
$queue->setContainer($container);
$data = str_repeat('x', 800);

// Calls `$add` for each job, in pipelines of 1000 jobs. Returns the queue size.
function add($queue, $count, $add)
{
    foreach (array_chunk(range(1, $count), 1000) as $numbers) {
        $queue->getConnection()->pipeline(fn () => array_map($add, $numbers));
    }
    return $queue->size();
}

// Takes up to `$count` jobs, and calls `$finish` for each. Returns the number of distinct jobs.
function take($queue, $count, $finish)
{
    $ids = [];
    while ($count-- > 0 && ($job = $queue->pop())) {
        $ids[$job->getJobId()] = true;
        $finish($job);
    }
    return count($ids);
}

$count = (int) $argv[3];
echo match ($argv[2]) {
    'push' => add($queue, $count, fn () => $queue->push('Job', $data)),
    'push-due' => add($queue, $count, fn () => $queue->later(-1, 'Job', $data)),
    'work' => take($queue, $count, fn ($job) => $job->delete()),
    'postpone' => take($queue, $count, fn ($job) => $job->release(3600)),
    'clear' => $queue->clear('default'),
}, "\n";
