/** Tests which release of a competitor the benchmark measures, and how it reports a fallback. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { type BuildCommandRunner, buildNewestCompetitorRelease } from '../../../bench/newest.ts';
import { appendVersionToLabel, formatCompetitorRelease } from '../../../bench/report/table.ts';
import { describeNebulaOffloads, nebula } from '../../../bench/systems/nebula.ts';

interface FakeHost {
  readonly go: 'current' | 'old' | 'offline' | 'incomplete' | 'broken' | 'missing';
  /** The version that an earlier run has left in the cache. */
  readonly cached?: string;
}

/** Prepares Nebula on a host whose Go and dpkg are fakes. */
function prepareNebula(t: TestContext, { go, cached }: FakeHost) {
  const cache = mkdtempSync(join(tmpdir(), 'bench-peers-'));
  t.after(() => rmSync(cache, { recursive: true }));
  mkdirSync(join(cache, 'bin'));
  let installed: string | undefined;
  const install = (version: string): void => {
    installed = version;
    writeFileSync(join(cache, 'bin/nebula'), '');
  };
  if (cached !== undefined) install(cached);
  const ok = (stdout = '') => ({ stdout, error: null });
  const fail = (error: string) => ({ stdout: '', error });
  const run: BuildCommandRunner = (argv) => {
    const command = argv.join(' ');
    if (command.startsWith('dpkg-query')) return ok('nebula\t1.6.1+dfsg-3\n');
    if (command.endsWith('nebula --version')) return ok(`Version: ${installed?.slice(1)}\n`);
    if (go === 'missing') return fail('ENOENT');
    if (command === 'go version') return ok();
    if (command.startsWith('go version -m')) {
      return installed === undefined ? fail('no such file') : ok(`\tmod\tnebula\t${installed}\n`);
    }
    if (go === 'offline') return fail('no such host');
    if (command.includes('-versions')) return ok('nebula v1.11.1 v1.11.2 v1.12.0-rc1 v1.12.0\n');
    if (command.startsWith('go list')) return ok('v1.12.0\n');
    const version = command.split('@').at(-1) ?? '';
    if (go === 'broken') return fail('disk full');
    if (go === 'old' && version === 'v1.12.0') return fail('requires go >= 1.27.3 (running 1.26)');
    if (go === 'incomplete' && version === 'v1.12.0')
      return fail('/go/a.go:1:2: reading https://proxy.example/a.zip: dependency not found');
    install(version);
    return ok();
  };
  return buildNewestCompetitorRelease(nebula, cache, run);
}

const NEWEST = 'nebula 1.12.0: the newest release, built from source';
const CASES: readonly (readonly [string, FakeHost, string])[] = [
  ['builds the newest release over an older one', { go: 'current', cached: 'v1.11.1' }, NEWEST],
  ['keeps a cached newest release if Go is too old', { go: 'old', cached: 'v1.12.0' }, NEWEST],
  [
    'reports the fallback to an older release if Go is too old',
    { go: 'old' },
    'nebula 1.11.2: FALLBACK, built from source, because the newest release, 1.12.0, needs Go 1.27.3; set GOTOOLCHAIN=go1.27.3 to build it',
  ],
  [
    'reports the fallback to an older release if only the newest one fails to build',
    { go: 'incomplete' },
    'nebula 1.11.2: FALLBACK, built from source, because the newest release, 1.12.0, failed to build (dependency not found)',
  ],
  [
    'reports the fallback to a cached release if the module proxy is unreachable',
    { go: 'offline', cached: 'v1.11.1' },
    'nebula 1.11.1: FALLBACK, built from source, because the newest release could not be looked up (no such host)',
  ],
  [
    "reports the fallback to the distribution's package if the build fails",
    { go: 'broken' },
    "nebula 1.6.1: FALLBACK, the distribution's package, because the newest release, 1.12.0, failed to build (disk full)",
  ],
  [
    'reports the fallback to a cached release if Go is not installed',
    { go: 'missing', cached: 'v1.11.1' },
    'nebula 1.11.1: FALLBACK, built from source, because building the newest release needs go, which is not installed',
  ],
];

for (const [title, host, expected] of CASES) {
  test(title, (t) => {
    const release = prepareNebula(t, host);
    assert.equal(formatCompetitorRelease('nebula', release), expected);
    assert.equal(
      appendVersionToLabel('Nebula', release).endsWith('(fallback)'),
      expected !== NEWEST,
    );
  });
}

test('the fallback reaches an older minor version behind many patch releases', (t) => {
  const cache = mkdtempSync(join(tmpdir(), 'bench-peers-'));
  t.after(() => rmSync(cache, { recursive: true }));
  const patches = Array.from({ length: 9 }, (_, patch) => `v1.12.${patch}`).join(' ');
  const tried: string[] = [];
  buildNewestCompetitorRelease(nebula, cache, (argv) => {
    if (argv.includes('-versions')) return { stdout: `nebula v1.11.1 ${patches}`, error: null };
    if (argv[1] !== 'install') return { stdout: 'v1.12.8', error: null };
    tried.push(argv.at(-1)?.split('@')[1] ?? '');
    return { stdout: '', error: 'requires go >= 1.27.3' };
  });
  assert.deepEqual(tried, ['v1.12.8', 'v1.12.7', 'v1.12.6', 'v1.11.1']);
});

test('the benchmark reports a Nebula offload as enabled only if both hosts have it enabled', () => {
  const log = (uso: boolean): string =>
    `level=INFO msg="TUN offload status" tso=true uso=${uso}\nlevel=INFO msg="udp: GSO enabled"\n`;
  assert.equal(
    describeNebulaOffloads([log(true), log(false)]),
    'offloads: TUN TSO on, TUN USO off, UDP GSO on, UDP GRO off',
  );
});
