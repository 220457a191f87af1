/**
 * Runs the examples in README.md, docs/, spec/ and examples/ on test hosts. There is one test for
 * each section that contains a block like this:
 *
 *   ```console
 *   host1# weave attach web          a command, run as root on that host
 *   laptop# wg-quick up alice        a command on an extra machine that runs no router
 *   10.32.0.2                        a line of expected output
 *   …                                matches any lines, or any text within a line
 *   ```
 *
 * Numbers, MAC addresses and tokens vary between runs, so they are normalised before comparison. A
 * token in a command is replaced by the most recently printed token. HTML comments before a block
 * control its setup:
 *
 *   <!-- hosts: joined -->           the hosts have already joined a network (default: fresh hosts)
 *   <!-- host1# COMMAND -->          a command that is run but not shown to the reader
 *   <!-- exit 1 -->                  the last command of the block fails
 *   <!-- examples: in order -->      the whole page is one test, instead of each `##` section
 *
 * Commands that cannot run on these hosts are in `sh` blocks, and are covered by the tests listed
 * in TESTED_ELSEWHERE.
 *
 * @tools busybox curl dig docker iperf3 iptables qrencode resolvconf socat tcpdump wireguard
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { e2e } from '../../support/e2e.ts';
import { requireDocker } from '../../support/lab/docker.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { NEAR } from '../../support/lab/underlay.ts';
import { WholeHost } from '../../support/lab/whole-host.ts';
import { requireTool } from '../../support/requirements.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

/** The test file that covers each section's `sh` blocks, keyed by section title prefix. */
const TESTED_ELSEWHERE = {
  'README.md, top': 'boot/first-day',
  'README.md, Run it on Kubernetes': 'cluster/install',
  'docs/getting-started.md, Packages': 'e2e/router/debian-package',
  'docs/getting-started.md, Install with npm': 'boot/npm-package',
  'docs/docker.md, Podman': 'e2e/cni/podman',
  'docs/docker.md, Split a Compose project': 'e2e/docker/split-project',
  'docs/access.md, Grants': 'e2e/docker/grants',
  'docs/routes.md, Beside another VPN': 'e2e/documents/other-vpn',
  'docs/home-and-cloud.md': 'cluster/home-and-cloud',
  'docs/kubernetes.md': 'cluster/install',
  'docs/operate.md': 'boot/service',
  'docs/migration.md': 'interop/migration-guide',
  'examples/multicast/README.md': 'e2e/documents/multicast',
  'docs/development/releasing.md': 'unit/deploy/release-files',
  'docs/kubernetes-policies.md, Network policies': 'cluster/install',
  'docs/kubernetes-policies.md, A second network': 'cluster/beside',
  'spec/behaviour/kubernetes.md, Settings': 'cluster/install',
  'spec/behaviour/kubernetes.md, Nodes behind NAT': 'cluster/home-and-cloud',
  'spec/behaviour/kubernetes-policies.md, The second network': 'cluster/beside',
};

const TOKEN = /weave-[\w-]{54,62}/g;
const SAMPLE_TOKEN = `weave-${'x'.repeat(54)}`;
/** Read-only commands, which are retried while earlier changes propagate. */
const REPEATABLE = new RegExp(
  '^(weave (status|ps|dns-lookup|ping|trace|doctor|report|ipam)' +
    '|(ip netns exec \\S+ )?(ping|nc)|docker run --rm|weave allow(?= $)) ',
);
const SOON_MS = 10_000;
const WIREGUARD_PROGRAMS = ['wg-quick', 'wireguard-go', 'qrencode', 'resolvconf'];

interface Step {
  readonly host: string;
  readonly command: string;
  readonly output: string[];
  code: number;
}

/** Returns the steps that form a network of `count` hosts. Each host needs its own join token. */
const joining = (count: number): Step[] =>
  Array.from({ length: count }, (_, index) => [
    { host: 'host1', command: index === 0 ? 'weave launch' : 'weave join-token' },
    { host: `host${index + 1}`, command: `echo ${SAMPLE_TOKEN} | weave join 192.0.2.1` },
  ])
    .flat()
    .filter((_, at) => at !== 1)
    .map((step) => ({ ...step, output: [], code: 0 }));

/** Parses a section into steps, including the hidden steps in HTML comments. */
function parseSteps(section: string): Step[] {
  const steps: Step[] = [];
  const add = (text: string): void => {
    for (const line of text.replaceAll('\\\n', ' ').trimEnd().split('\n')) {
      const [, host, command] = /^(host\d|laptop)# (.*)/.exec(line.trim()) ?? [];
      if (host !== undefined) steps.push({ host, command: command as string, output: [], code: 0 });
      else if (line !== '') steps.at(-1)?.output.push(line);
    }
  };
  const hostsNamed = new Set(section.match(/^host\d(?=# )/gm)).size;
  let failure = 0;
  for (const [, comment, block] of section.matchAll(
    /^<!-- (.*?) -->$|^```console\n(.*?)^```$/gms,
  )) {
    if (comment === 'hosts: joined') steps.push(...joining(Math.max(hostsNamed, 2)));
    else if (comment?.startsWith('exit ')) failure = Number(comment.slice(5));
    else if (/^(host\d|laptop)# /.test(comment ?? '')) add(comment as string);
    if (block === undefined) continue;
    add(block);
    (steps.at(-1) as Step).code = failure;
    failure = 0;
  }
  return steps;
}

const files = ['docs', 'spec', 'examples'].flatMap((folder) =>
  readdirSync(join(projectRoot, folder), { encoding: 'utf8', recursive: true })
    .filter((name) => name.endsWith('.md') && !name.startsWith('weave-net-2/'))
    .map((name) => `${folder}/${name}`),
);
const sections = ['README.md', ...files.sort()].flatMap((file) => {
  const page = readFileSync(join(projectRoot, file), 'utf8');
  const parts = page.includes('<!-- examples: in order -->') ? [page] : page.split(/^(?=## )/m);
  return parts.map((text) => ({ title: `${file}, ${/^## (.*)/.exec(text)?.[1] ?? 'top'}`, text }));
});

test('every documentation section that contains shell examples has a corresponding test file', () => {
  const known = Object.keys(TESTED_ELSEWHERE);
  const needed = sections
    .filter(({ text }) => /^ *```sh$/m.test(text))
    .map(({ title }) => known.find((beginning) => title.startsWith(beginning)) ?? title);
  assert.deepEqual([...new Set(needed)].sort(), known.sort());
  for (const name of Object.values(TESTED_ELSEWHERE)) {
    assert.ok(existsSync(join(projectRoot, `test/${name}.test.ts`)), name);
  }
  // Reject indented console blocks, because the parser would skip them.
  for (const { title, text } of sections) assert.doesNotMatch(text, /^ +```console/m, title);
});

const normalise = (line: string): string =>
  line
    .replaceAll(TOKEN, 'TOKEN')
    .replaceAll(/([\da-f]{2}:){5}[\da-f]{2}/g, 'MAC')
    .replaceAll(/\d+(\.\d+)*/g, 'N')
    .replaceAll(/\s+/g, ' ')
    .trim();

/** Splits text into normalised lines, dropping empty ones. */
const linesOf = (text: string): string[] => text.split('\n').map(normalise).filter(Boolean);

/**
 * Returns whether the output matches the documented lines. Any output matches if none are
 * documented.
 */
function matchesDocumentedOutput(output: string, wanted: readonly string[]): boolean {
  const patterns = wanted.map((line) => {
    if (line === '…') return '(.*\n)*';
    return `${normalise(line)
      .replaceAll(/[^\w\s…]/g, '\\$&')
      .replaceAll('…', '.*')}\n`;
  });
  const lines = linesOf(output).map((line) => `${line}\n`);
  return wanted.length === 0 || new RegExp(`^${patterns.join('')}$`).test(lines.join(''));
}

for (const { title, text } of sections) {
  const steps = parseSteps(text);
  if (!text.includes('\n```console\n')) continue;
  e2e(title, [], async (lab, t) => {
    const hasDocker = steps.some(({ command }) => /\bdocker /.test(command));
    if (hasDocker && !requireDocker(t)) return;
    const hasWireGuard = steps.some(({ command }) => command.startsWith('wg-quick '));
    if (hasWireGuard && !WIREGUARD_PROGRAMS.every((name) => requireTool(t, name))) return;
    const { hosts } = switchedHosts(lab, new Set(steps.map(({ host }) => host)).size, {
      network: { ...NEAR, ipv4: '192.0.2.' },
      underlay: '4',
    });
    const names = Object.fromEntries(hosts.map(({ nickname, address }) => [nickname, address]));
    const machines = new Map<string, WholeHost>();
    for (const host of hosts) {
      const machine = await WholeHost.boot(host, names);
      const isLaptop = host === hosts.at(-1) && steps.some((step) => step.host === 'laptop');
      machines.set(isLaptop ? 'laptop' : host.nickname, machine);
      if (!hasDocker || isLaptop) continue;
      await machine.startDocker();
      await machine.importBusyboxImages();
    }
    let token = '';
    for (const { host, command, output, code } of steps) {
      const attempt = async (): Promise<string> => {
        const typed = command.replaceAll(TOKEN, token);
        const result = await (machines.get(host) as WholeHost).type(typed);
        token = result.output.match(TOKEN)?.at(-1) ?? token;
        const shown = `${host}# ${typed}\n${result.output}\n`;
        assert.equal(result.code, code, shown);
        assert.ok(
          matchesDocumentedOutput(result.output, output),
          `${shown}does not match the documented output:\n${output.join('\n')}`,
        );
        return shown;
      };
      const isRepeatable = REPEATABLE.test(`${command} `);
      t.diagnostic(isRepeatable ? await waitFor(command, SOON_MS, attempt) : await attempt());
    }
  });
}
