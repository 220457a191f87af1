/** Tests the text and JSON log formats. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { createLogger, type LogOptions } from '../../../../router/process/create-logger.ts';

const WALL = new Date(2022, 3, 6, 12, 30, 0, 123).getTime();

function logger(options: Partial<LogOptions>) {
  const lines: string[] = [];
  const log = createLogger(
    { level: 'debug', format: 'text', ...options },
    { clock: { nowMs: () => 0, wallMs: () => WALL }, write: (line) => void lines.push(line) },
  );
  return { log, lines };
}

test('text log lines use the Weave Net 2 format', () => {
  const { log, lines } = logger({});
  log.info('connected', { peer: '82:00:00:00:00:01', count: 3, why: 'a b', none: undefined });
  log.warn('w');
  log.error('e', { big: 18446744073709551615n });
  log.debug('d');
  assert.deepEqual(lines, [
    'INFO: 2022/04/06 12:30:00.123000 connected peer=82:00:00:00:00:01 count=3 why="a b"\n',
    'WARN: 2022/04/06 12:30:00.123000 w\n',
    'ERRO: 2022/04/06 12:30:00.123000 e big=18446744073709551615\n',
    'DEBU: 2022/04/06 12:30:00.123000 d\n',
  ]);
});

test('messages below the configured log level are omitted', () => {
  const { log, lines } = logger({ level: 'warning' });
  log.debug('d');
  log.info('i');
  log.warn('w');
  assert.equal(lines.length, 1);
});

test('a string supplied by a peer cannot inject a log line', () => {
  const { log, lines } = logger({});
  log.info('x', { nickname: 'a\nERRO: b', other: 'c\u2028d\x1b[0m=' });
  assert.equal(lines.join('').split('\n').length, 2);
  assert.ok(!lines.join('').includes('\x1b') && !lines.join('').includes('\u2028'));
});

test('JSON log lines escape terminal control characters', () => {
  const { log, lines } = logger({ format: 'json' });
  const nickname = 'a\nb\u009b31m\u202e\x7f';
  log.info('x', { nickname });
  const [line = ''] = lines;
  assert.match(line, /^[ -~]+\n$/);
  assert.equal(JSON.parse(line).nickname, nickname);
});

test('secrets are redacted in both text and JSON logs', () => {
  for (const format of ['text', 'json'] as const) {
    const { log, lines } = logger({ format });
    log.info('x', { password: 'hidden', token: 'hidden', sessionKey: 'hidden' });
    assert.ok(!lines.join('').includes('hidden'), format);
    assert.ok(lines.join('').includes('redacted'), format);
  }
});

test('each JSON log line contains one object with level, time, message and fields', () => {
  const { log, lines } = logger({ format: 'json' });
  log.warn('text', { peer: 'p', uid: 18446744073709551615n });
  assert.deepEqual(JSON.parse(lines[0] as string), {
    level: 'warning',
    time: new Date(WALL).toISOString(),
    peer: 'p',
    uid: '18446744073709551615',
    message: 'text',
  });
});

/** Runs `body` in a process that logs as the router does. */
function spawnLogger(body: string) {
  const directory = new URL('../../../../router/process/', import.meta.url);
  const code = `const { createLogger } = await import('${directory}create-logger.ts');
    const m = await import('${directory}standard-error.ts');
    const log = createLogger({ level: 'info', format: 'text' }, {
      clock: { wallMs: Date.now }, write: m.writeToStandardError,
      isStalled: m.isStandardErrorStalled });
    ${body}`;
  return spawn(process.execPath, ['--input-type=module', '-e', code]);
}

test('a stalled reader gets every line, or the number of those that were dropped', async () => {
  const child = spawnLogger(`for (let i = 0; i < 3000; i++) log.info('x'.repeat(1000));
    console.log('logged');
    process.stderr.once('drain', () => log.info('last'));`);
  // The child is not blocked, although its log is not read yet.
  await once(child.stdout, 'data');
  const output = await text(child.stderr);
  const dropped = Number(/ droppedLines=(\d+)\n.* last\n$/.exec(output)?.[1]);
  const written = output.match(/ x{1000}$/gm)?.length ?? 0;
  assert.ok(written > 1000 && dropped > 0, `${written} written, ${dropped} dropped`);
  assert.equal(written + dropped, 3000);
});

test('a reader that has gone does not crash the process', async () => {
  const child = spawnLogger(`log.info('one'); setTimeout(() => log.info('two'), 10);`);
  child.stderr.destroy();
  assert.deepEqual(await once(child, 'exit'), [0, null]);
});
