/**
 * Runs install.sh with the real apt and dnf against a local web server. For apt, a mount namespace
 * replaces the machine's configuration and package database with those of a new, hardened server:
 * its package lists are empty, /tmp is mounted noexec, TMPDIR is private and gpg is unusable.
 *
 * @tools apt-ftparchive createrepo_c curl dnf gpg rpm
 * @suite release
 */
import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { renderInstallScript } from '../../../deploy/package/install-script.ts';
import {
  REPOSITORY_TOOLS,
  writeEmptyDeb,
  writeRepository,
} from '../../support/package-repository.ts';
import { requireRealRoot, requireTool } from '../../support/requirements.ts';
import { type RunResult, run, runOk } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

const SOURCE = '/etc/apt/sources.list.d/weave-net.list';
const KEY = '/usr/share/keyrings/weave-net.asc';
/** The directories in which apt and dpkg keep their configuration and state. */
const PRIVATE_FOLDERS = [
  ...['/etc/apt', '/etc/dpkg', '/usr/share/keyrings', '/var/lib/apt', '/var/lib/dpkg'],
  ...['/var/cache/apt', '/var/log', '/usr/local/bin', '/tmp'],
];
const LOCKS = [
  '/var/lib/apt/lists/lock',
  '/var/lib/dpkg/lock-frontend',
  '/var/lib/dpkg/lock',
  '/var/cache/apt/archives/lock',
];

function folderOf(t: TestContext): string {
  const folder = mkdtempSync(join(tmpdir(), 'install-'));
  t.after(() => rmSync(folder, { recursive: true }));
  return folder;
}

/** A web server with our repository at /weave and a distribution's at /debian. */
interface Site {
  readonly origin: string;
  /** Changes a response body, to simulate a faulty download. */
  corrupt: (path: string, body: Buffer) => Buffer;
}

async function startSite(t: TestContext): Promise<Site> {
  const folder = folderOf(t);
  await writeRepository(t, join(folder, 'weave'), { Depends: 'nftables' });
  const debian = join(folder, 'debian');
  mkdirSync(debian);
  await writeEmptyDeb(debian, { Package: 'nftables', Version: '1', Architecture: 'all' });
  await runOk(['sh', '-ec', 'cd "$0"; apt-ftparchive packages . > Packages', debian]);
  const server = createServer(({ url = '' }, response) => {
    const path = join(folder, decodeURIComponent(url));
    if (existsSync(path)) response.end(site.corrupt(url, readFileSync(path)));
    else response.writeHead(404).end();
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const site: Site = { origin, corrupt: (_path, body) => body };
  return site;
}

/** Returns the installation command from docs/development/releasing.md. */
function documentedCommand(address: string): string {
  const text = readFileSync(join(projectRoot, 'docs/development/releasing.md'), 'utf8');
  const [command] = /^curl .*ADDRESS$/m.exec(text) ?? [];
  assert.ok(command !== undefined);
  return command.replaceAll('ADDRESS', address);
}

class AptHost {
  readonly #root: string;
  readonly address: string;

  constructor(t: TestContext, site: Site) {
    this.#root = folderOf(t);
    this.address = `${site.origin}/weave`;
    const inner = [
      ...['/etc/apt/apt.conf.d', '/etc/apt/preferences.d', '/etc/apt/sources.list.d'],
      ...['/var/lib/dpkg/updates', '/var/lib/apt/lists', '/var/cache/apt/archives', '/var/log/apt'],
    ];
    for (const folder of [...PRIVATE_FOLDERS, ...inner]) {
      mkdirSync(this.path(folder), { recursive: true });
      chmodSync(this.path(folder), folder === '/tmp' ? 0o1777 : 0o755);
    }
    mkdirSync(this.path('/tmp/private'), { mode: 0o700 });
    this.write('/var/lib/dpkg/status', '');
    this.write('/etc/apt/apt.conf.d/retries', 'Acquire::Retries::Delay "false";\n');
    this.write('/etc/apt/sources.list', `deb [trusted=yes] ${site.origin}/debian ./\n`);
  }

  path(file: string): string {
    return join(this.#root, file);
  }

  write(file: string, text: string, mode = 0o644): void {
    writeFileSync(this.path(file), text);
    chmodSync(this.path(file), mode);
  }

  sh(command: string): Promise<RunResult> {
    const script = `set -e
      for folder in ${PRIVATE_FOLDERS.join(' ')}; do mount --bind "$0$folder" $folder; done
      mount -o remount,bind,noexec /tmp
      mount --bind /dev/null "$(command -v gpg)"
      cd /tmp
      exec env -i PATH=/usr/local/bin:/usr/bin:/bin TMPDIR=/tmp/private sh -c "$1"`;
    return run(['unshare', '--mount', 'sh', '-c', script, this.#root, command]);
  }

  install(prefix = '', address = this.address): Promise<RunResult> {
    return this.sh(`${prefix}\n${documentedCommand(address)}`);
  }

  /** Replaces a command with a shell script while install.sh runs. */
  replace(program: string, script: string): void {
    this.write(`/usr/local/bin/${program}`, `#!/bin/sh\n${script}\n`, 0o755);
  }

  /** Holds an fcntl lock as apt does, until the returned function is called. */
  async lock(t: TestContext, file: string): Promise<() => void> {
    const script = `use Fcntl; open(my $file, '>', $ARGV[0]) or die;
      my $lock = pack('s x30', F_WRLCK); fcntl($file, F_SETLK, $lock) or die;
      $| = 1; print "locked"; <STDIN>`;
    const holder = spawn('perl', ['-e', script, this.path(file)]);
    t.after(() => void holder.kill());
    await once(holder.stdout, 'data');
    return () => void holder.kill();
  }

  get isInstalled(): boolean {
    const status = readFileSync(this.path('/var/lib/dpkg/status'), 'utf8');
    return /^Package: weave-net\nStatus: install ok installed\n(.+\n)*Version: 1\.0$/m.test(status);
  }

  assertInstalled({ code, stdout, stderr }: RunResult): void {
    assert.equal(code, 0, stdout + stderr);
    assert.ok(this.isInstalled, stdout + stderr);
    assert.deepEqual(readdirSync(this.path('/tmp')).sort(), ['install-weave.sh', 'private']);
  }

  assertFailed({ code, stdout, stderr }: RunResult, reason: RegExp): void {
    assert.ok(code !== null && code > 0, `exit code ${code}: ${stdout}${stderr}`);
    assert.match(stderr, reason);
    assert.ok(!this.isInstalled);
  }

  assertUnchanged(): void {
    assert.deepEqual([SOURCE, KEY].map((file) => this.path(file)).filter(existsSync), []);
  }
}

test('install.sh installs the package with apt', async (t) => {
  const tools = [...REPOSITORY_TOOLS, 'apt-get', 'curl', 'perl', 'setpriv'];
  if (!requireRealRoot(t) || !tools.every((tool) => requireTool(t, tool))) return;
  const site = await startSite(t);
  const scenario = (title: string, body: (host: AptHost, t: TestContext) => Promise<void>) =>
    t.test(title, (t) => {
      site.corrupt = (_path, bytes) => bytes;
      return body(new AptHost(t, site), t);
    });

  for (const umask of ['027', '077']) {
    await scenario(`installs with umask ${umask}, and apt can update afterwards`, async (host) => {
      host.assertInstalled(await host.install(`umask ${umask}`));
      const { code, stderr } = await host.sh('apt-get update --error-on=any');
      assert.equal(code, 0, stderr);
    });
  }

  await scenario('succeeds again after a successful run, also from a pipe', async (host) => {
    host.assertInstalled(await host.install());
    const source = readFileSync(host.path(SOURCE), 'utf8');
    host.assertInstalled(await host.sh(`cat install-weave.sh | sh -s ${host.address}/`));
    assert.equal(readFileSync(host.path(SOURCE), 'utf8'), source);
  });

  await scenario(
    'repairs an unreadable key and a wrong source from an earlier run',
    async (host) => {
      host.write(KEY, 'truncated', 0o600);
      host.write(SOURCE, `deb [signed-by=${KEY}] ${site.origin}/wrong ./\n`, 0o600);
      host.assertInstalled(await host.install('umask 077'));
      for (const file of [KEY, SOURCE]) assert.equal(statSync(host.path(file)).mode & 0o777, 0o644);
    },
  );

  await scenario('finishes an interrupted dpkg run', async (host) => {
    host.write('/var/lib/dpkg/updates/0000', '');
    const result = await host.install();
    host.assertInstalled(result);
    assert.match(result.stderr, /Finishing an interrupted dpkg run/);
  });

  for (const lock of LOCKS) {
    await scenario(`waits while another process holds ${lock}`, async (host, t) => {
      const release = await host.lock(t, lock);
      host.replace('sleep', ': > /var/log/waiting; exec /bin/sleep 0.1');
      const installation = host.install();
      await waitFor('a retry', 30_000, () => existsSync(host.path('/var/log/waiting')));
      assert.ok(!host.isInstalled);
      release();
      host.assertInstalled(await installation);
    });
  }

  await scenario('fails if the lock is never released', async (host) => {
    host.replace('sleep', '');
    host.replace('apt-get', 'echo "E: Could not get lock /var/lib/dpkg/lock" >&2; exit 100');
    host.assertFailed(await host.install(), /has held the package lock for 20 minutes/);
    host.assertUnchanged();
  });

  await scenario('installs despite missing, unreachable and malformed sources', async (host) => {
    host.write('/etc/apt/sources.list.d/missing.list', `deb ${site.origin}/gone stable main\n`);
    // After a failure, apt skips all ports on that host, so this source needs its own IP address.
    host.write('/etc/apt/sources.list.d/unreachable.list', 'deb http://127.0.0.2:1 stable main\n');
    host.write('/etc/apt/sources.list.d/malformed.list', '<!DOCTYPE html>\n');
    host.write('/etc/apt/sources.list.d/malformed.sources', 'Types: deb\n');
    const result = await host.install();
    host.assertInstalled(result);
    assert.equal(result.stderr.match(/^Skipping \S+malformed\./gm)?.length, 2, result.stderr);
  });

  await scenario('fails on a truncated package, and succeeds on the next run', async (host) => {
    site.corrupt = (path, body) => (/weave-net.*\.deb$/.test(path) ? body.subarray(0, 200) : body);
    host.assertFailed(await host.install(), /not installed: apt-get failed/);
    site.corrupt = (_path, body) => body;
    host.assertInstalled(await host.install());
  });

  await scenario('fails if a dependency is unavailable', async (host) => {
    host.write('/etc/apt/sources.list', '');
    host.assertFailed(await host.install(), /not installed: apt-get failed/);
  });

  await scenario('rejects a bad signature and adds no source', async (host) => {
    site.corrupt = (path, body) =>
      path.endsWith('/InRelease') ? Buffer.from(String(body).replace('Net', 'Bet')) : body;
    host.assertFailed(await host.install(), /not a repository signed with the release key/);
    host.assertUnchanged();
  });

  await scenario('fails on a wrong address and adds no source', async (host) => {
    host.assertFailed(await host.install('', 'http://127.0.0.1:1'), /curl: /);
    const download = `curl -fsSO ${host.address}/install.sh`;
    for (const [address, reason] of [
      ['', /must be the http/],
      ['ADDRESS', /must be the http/],
      ['http://a b', /contains a space/],
      ['http://127.0.0.1:1', /is unreachable/],
      [`${site.origin}/gone`, /is unreachable/],
    ] as const) {
      host.assertFailed(await host.sh(`${download} && sh install.sh '${address}'`), reason);
      host.assertUnchanged();
    }
  });

  await scenario('gives a non-root user a working sudo command', async (host) => {
    const user = 'setpriv --reuid=65534 --regid=65534 --clear-groups';
    const result = await host.sh(`${user} sh -c '${documentedCommand(host.address)}'`);
    host.assertFailed(result, /needs root/);
    host.assertUnchanged();
    const [, advice = 'false'] = /Run: sudo (.*)/.exec(result.stderr) ?? [];
    host.assertInstalled(await host.sh(advice));
  });
});

test('a truncated install.sh runs no command and fails', () => {
  const script = renderInstallScript('KEY').trimEnd();
  // Truncate the script at the start of each line, and at every position near its start and end.
  const lineStarts = [...script.matchAll(/\n/g)].map(({ index }) => index + 1);
  const edges = Array.from({ length: 40 }, (_, n) => [11 + n, script.length - 1 - n]).flat();
  for (const length of [...lineStarts.slice(1), ...edges]) {
    const input = script.slice(0, length);
    const { status, stderr } = spawnSync('sh', ['-xs'], { input, encoding: 'utf8' });
    assert.notEqual(status, 0, `${length} bytes`);
    assert.doesNotMatch(stderr, /^\+/m, `${length} bytes`);
  }
});

test('install.sh fails on a system that has neither apt nor dnf', async () => {
  const script = `id() { echo 0; }; command() { false; }\n${renderInstallScript('KEY')}`;
  const { code, stderr } = await run(['sh', '-c', script, 'sh', 'http://192.0.2.1']);
  assert.equal(code, 1);
  assert.match(stderr, /neither apt nor dnf/);
});

test('install.sh installs the package with dnf', async (t) => {
  if (!requireRealRoot(t) || ![...REPOSITORY_TOOLS, 'dnf'].every((tool) => requireTool(t, tool)))
    return;
  const site = await startSite(t);
  const script = await (await fetch(`${site.origin}/weave/install.sh`)).text();
  const repository = 'etc/yum.repos.d/weave-net.repo';
  /** Installs into a system below `root`, which has dnf and no apt. */
  const install = (root: string, address = `${site.origin}/weave`): Promise<RunResult> => {
    mkdirSync(dirname(join(root, repository)), { recursive: true });
    const system = `umask 077
      command() { [ "$2" = dnf ]; }
      dnf() { env no_proxy=127.0.0.1 dnf --installroot=${root} --releasever=1 "$@"; }\n`;
    return run(['sh', '-c', system + script.replaceAll('/etc/', `${root}/etc/`), 'sh', address]);
  };

  await t.test(
    'install.sh succeeds twice with umask 077 and an unrelated broken dnf repository',
    async (t) => {
      const root = folderOf(t);
      mkdirSync(join(root, 'etc/yum.repos.d'), { recursive: true });
      const broken = `[broken]\nbaseurl=${site.origin}/gone\ngpgcheck=0\nskip_if_unavailable=0\n`;
      writeFileSync(join(root, 'etc/yum.repos.d/broken.repo'), broken);
      const first = await install(root);
      assert.equal(first.code, 0, first.stderr);
      assert.match(first.stdout, /^Installed:\s+weave-net-1\.0-1\./m);
      assert.equal(statSync(join(root, repository)).mode & 0o777, 0o644);
      const second = await install(root);
      assert.equal(second.code, 0, second.stderr);
    },
  );

  await t.test('install.sh fails on a wrong URL without adding a dnf repository', async (t) => {
    const root = folderOf(t);
    const { code, stderr } = await install(root, `${site.origin}/gone`);
    assert.equal(code, 1);
    assert.match(stderr, /is unreachable/);
    assert.ok(!existsSync(join(root, repository)));
  });

  await t.test('install.sh rejects a tampered RPM package', async (t) => {
    site.corrupt = (path, body) => (path.endsWith('.rpm') ? body.reverse() : body);
    const { code, stdout, stderr } = await install(folderOf(t));
    assert.equal(code, 1);
    assert.match(stdout + stderr, /checksum doesn't match/);
    assert.doesNotMatch(stdout, /^Installed:/m);
  });
});
