/** Tests that the same visible text gives the same settings, or an error that names the cause. */

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import type { KnownPasswords } from '../../../../lib/api/join/io/join-files.ts';
import { decodeUtf8, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { SigningKey } from '../../../../lib/core/crypto/host-key.ts';
import { parseNetworkPassword } from '../../../../lib/core/crypto/network-password.ts';
import { trimArguments } from '../../../../lib/core/pasted-text.ts';
import { readLocalFile } from '../../../../router/options/read-local-file.ts';
import { parseStartupAction } from '../../../../router/options/router-config.ts';

const GENERATED = 'weave3-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4v';
const CHOSEN = 'grüße aus köln und bonn';

const DECORATIONS: Record<string, (text: string) => string> = {
  'a byte-order mark': (text) => `\ufeff${text}`,
  'a trailing space': (text) => `${text} `,
  'a leading tab': (text) => `\t${text}`,
  'a no-break space': (text) => `${text}\u00a0`,
  'a zero-width space': (text) => `${text.slice(0, 9)}\u200b${text.slice(9)}`,
  'a blank line before it': (text) => `\r\n${text}`,
  'a lone CR': (text) => `${text}\r`,
  'double quotes': (text) => `"${text}"`,
  'single quotes': (text) => `'${text}'`,
  'typographic quotes': (text) => `“${text}”`,
};

interface Given {
  readonly argv?: readonly string[];
  readonly env?: Record<string, string>;
  readonly known?: KnownPasswords;
}

function start(t: TestContext, option: string, content: string | Buffer, given: Given = {}) {
  const directory = mkdtempSync(join(tmpdir(), 'pasted-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'file');
  writeFileSync(path, content, { mode: 0o600 });
  const { argv = [], env = {}, known } = given;
  const action = parseStartupAction({
    argv: [`--${option}=${path}`, ...argv],
    env,
    readFile: (file) =>
      file === path ? readLocalFile(file) : { ok: false, isMissing: true, text: 'missing' },
    readEarlierNetwork: () => (known ? 'encrypted' : 'none'),
    readKnownPasswords: () => known ?? { text: null, caKeys: [] },
    hostName: 'host1',
    version: '3.0.0',
  });
  return action.kind === 'exit' ? action.stderr : action.loaded;
}

/** Returns the password or the error, which must be the same for a file and for the variable. */
function readPassword(t: TestContext, text: string, given: Given = {}): string {
  const [fromFile = '', fromVariable] = [
    start(t, 'password-file', text, given),
    start(t, 'config', '', { ...given, env: { WEAVE_PASSWORD: text } }),
  ].map((result) =>
    typeof result === 'string'
      ? result.replace(/^.*?: the password/, 'error:')
      : decodeUtf8(result.password ?? assert.fail()),
  );
  assert.equal(fromVariable, fromFile);
  return fromFile;
}

function adminWith(text: string): { known: KnownPasswords } {
  const { caSeed, psk } = parseNetworkPassword(encodeUtf8(text));
  return { known: { text, caKeys: [new SigningKey(caSeed).publicKey.toHex()], psk: psk.toHex() } };
}
const workerOf = (text: string): Given => ({ known: { ...adminWith(text).known, text: null } });

for (const [name, decorate] of Object.entries(DECORATIONS)) {
  test(`a password with ${name} never becomes another key`, (t) => {
    assert.equal(readPassword(t, decorate(GENERATED)), GENERATED);
    assert.equal(readPassword(t, decorate(CHOSEN), adminWith(CHOSEN)), CHOSEN);
    assert.match(readPassword(t, decorate(CHOSEN)), /^error: has surrounding quotes/);
  });
}

test('a wrapped generated password, and decomposed accents, keep their key', (t) => {
  assert.equal(readPassword(t, GENERATED.replace(/.{40}/, '$&\r\n  ')), GENERATED);
  assert.equal(readPassword(t, CHOSEN.normalize('NFD'), adminWith(CHOSEN)), CHOSEN);
});

test('a damaged generated password is refused', (t) => {
  const anywhere = [
    GENERATED.slice(0, -1),
    GENERATED.slice(0, 40),
    GENERATED.slice(1),
    `${GENERATED}.`,
    `password: ${GENERATED}`,
    GENERATED.replace('w', 'W'),
    GENERATED.replace('-', '–'),
  ];
  const refusal = /^error: is a damaged copy/;
  for (const text of anywhere)
    assert.match(readPassword(t, text, { argv: ['192.0.2.1'] }), refusal, text);
  // Only a host that has the password can recognise these.
  for (const text of [
    GENERATED.slice(7),
    GENERATED.replace(/v$/, 'w'),
    GENERATED.replace('C', 'c'),
  ])
    assert.match(readPassword(t, text, adminWith(GENERATED)), refusal, text);
  assert.match(readPassword(t, GENERATED.replace('C', 'c'), workerOf(GENERATED)), refusal);
});

test('an admin accepts a rotated password, which shares only its PSK', (t) => {
  const rotated = GENERATED.slice(0, 29).padEnd(GENERATED.length, 'z');
  assert.equal(readPassword(t, rotated, adminWith(GENERATED)), rotated);
});

test('a network whose password really has such characters keeps its key', (t) => {
  for (const text of [`${CHOSEN} `, `"${CHOSEN}"`, `\ufeff${GENERATED}`, GENERATED.slice(0, -1)]) {
    assert.equal(readPassword(t, text, adminWith(text)), text);
    assert.equal(readPassword(t, text, workerOf(text)), text);
  }
  assert.equal(readPassword(t, CHOSEN, adminWith(`${CHOSEN} `)), `${CHOSEN} `);
  assert.equal(readPassword(t, `${CHOSEN} `, { argv: ['192.0.2.1'] }), `${CHOSEN} `);
});

test('a host that its peers have never let in can correct its password', (t) => {
  const argv = ['192.0.2.1'];
  for (const [tried, corrected] of [
    ['"open sesame"', 'open sesame'],
    ['open sesame', '"open sesame"'],
  ] as const) {
    const { known } = adminWith(tried);
    const alone = { ...known, isAlone: true };
    assert.equal(readPassword(t, corrected, { argv, known: alone }), corrected);
    assert.equal(readPassword(t, corrected, { argv, known }), tried);
    assert.equal(readPassword(t, corrected, { known: alone }), tried);
  }
});

test('a file that is not UTF-8 is refused with that cause', (t) => {
  for (const option of ['password-file', 'config']) {
    for (const bytes of [Buffer.from('\ufeffa: b', 'utf16le'), Buffer.from('a: ü', 'latin1')])
      assert.match(`${start(t, option, bytes)}`, /file is not valid UTF-8/);
  }
});

test('the configuration may have a byte-order mark, CRLF, and yes or no', (t) => {
  const optionsOf = (text: string, env = {}) => {
    const result = start(t, 'config', text, { env });
    return typeof result === 'string' ? assert.fail(result) : { ...result.options, config: '' };
  };
  const expected = optionsOf('no-dns: true\nno-discovery: false\nnickname: no\nmtu: 1300\n');
  assert.deepEqual(
    optionsOf('\ufeffno-dns: yes\r\nno-discovery: No\r\nnickname: no\r\nmtu: 1300 \r\n'),
    expected,
  );
  const env = { WEAVE_MTU: '1300\r', WEAVE_NO_FASTDP: '\r' };
  assert.deepEqual(optionsOf('no-dns: on\nno-discovery: off\nnickname: no\n', env), expected);
});

test('a configuration that is too deep, or has thousands of mistakes, gets a short error', (t) => {
  const deep = `peers: ${'['.repeat(100_000)}${']'.repeat(100_000)}`;
  assert.match(
    `${start(t, 'config', deep)}`,
    /^\S+ the file has more than 32 levels of nesting\n$/,
  );
  const keys = Array.from({ length: 2_000 }, (_, i) => `k${i}: 1\n`).join('');
  const lines = `${start(t, 'config', keys)}`.trimEnd().split('\n');
  assert.deepEqual([lines.length, lines.at(-1)], [21, 'and further errors']);
  assert.match(`${start(t, 'config', 'mtu: 1300\nmtu: 1400\n')}`, /^mtu in .* must be unique/);
});

test('an argument loses the CR of a script from Windows, but a password keeps it', () => {
  const passwords = ['--password=a\r', '--password', 'b\r'];
  assert.deepEqual(trimArguments(['host\r', ...passwords]), ['host', ...passwords]);
});
