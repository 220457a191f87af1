/** Tests what `npm start` does and advises on hosts that lack privileges or tools. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { installAdvice } from '../../../scripts/find-required-tools.ts';
import { type HostFacts, planStart } from '../../../scripts/plan-npm-start.ts';

const ROOT: HostFacts = {
  isConfigured: false,
  isRoot: true,
  hasNetAdmin: true,
  hasSysAdmin: true,
  tunError: null,
  packageManager: 'apt-get',
  hasProgram: () => true,
  namespaceError: () => null,
  readSysctl: () => null,
};
const USER = { isRoot: false, hasNetAdmin: false };
const NO_NAMESPACES = { namespaceError: () => 'unshare failed: Operation not permitted' };
const APPARMOR = { readSysctl: (key: string) => (key.includes('apparmor') ? '1' : null) };

const CASES: readonly [title: string, host: object, args: string[], mode: string, text: RegExp][] =
  [
    ['launches a router as root', {}, [], 'router', /^$/],
    [
      'launches a router in a container with only NET_ADMIN, and warns that attaching will fail',
      { hasSysAdmin: false, ...NO_NAMESPACES },
      [],
      'router',
      /weave attach' will fail\.\n.*--cap-add SYS_ADMIN/,
    ],
    ['runs the demo without root', USER, [], 'demo', /needs root.*\n +sudo .* npm start\n/],
    ['runs the demo as root without capabilities', { hasNetAdmin: false }, [], 'demo', /--cap-add/],
    [
      'refuses to join without root instead of running the demo',
      USER,
      ['join', '192.0.2.1'],
      'impossible',
      /echo TOKEN \| sudo env "PATH=\$PATH" npm start -- join 192\.0\.2\.1\n/,
    ],
    [
      'quotes arguments and hides passwords in its advice',
      USER,
      ['--password', 'secret', '--password=secret', '--nickname=a b'],
      'impossible',
      /-- --password PASSWORD --password=PASSWORD '--nickname=a b'\n/,
    ],
    [
      'suggests --cap-add and --device in a container that lacks both',
      { hasNetAdmin: false, tunError: 'ENOENT', ...NO_NAMESPACES },
      [],
      'loopback-demo',
      /--cap-add NET_ADMIN --cap-add SYS_ADMIN .* apparmor=unconfined --device \/dev\/net\/tun/,
    ],
    [
      'suggests modprobe if the tun module is missing',
      { tunError: 'ENOENT' },
      [],
      'loopback-demo',
      /modprobe tun/,
    ],
    [
      'suggests chmod if only root can open /dev/net/tun',
      { ...USER, tunError: 'EACCES' },
      [],
      'loopback-demo',
      /sudo chmod 666 \/dev\/net\/tun/,
    ],
    [
      "explains Ubuntu's AppArmor restriction on user namespaces",
      { ...USER, ...NO_NAMESPACES, ...APPARMOR },
      [],
      'loopback-demo',
      /sudo sysctl -w kernel\.apparmor_restrict_unprivileged_userns=0/,
    ],
    [
      'names the package to install if unshare is missing',
      { ...USER, packageManager: 'apk', hasProgram: (name: string) => name !== 'unshare' },
      [],
      'loopback-demo',
      /sudo apk add util-linux-misc$/,
    ],
    [
      'refuses to join without a TAP device instead of running the demo',
      { tunError: 'ENOENT' },
      ['join', '192.0.2.1'],
      'impossible',
      /modprobe tun/,
    ],
    [
      'fails if a host that was set up before has lost its TAP device',
      { tunError: 'ENOENT', isConfigured: true },
      [],
      'impossible',
      /modprobe tun/,
    ],
    [
      'runs the demo on such a host if it is asked to',
      { tunError: 'ENOENT', isConfigured: true },
      ['--demo'],
      'loopback-demo',
      /modprobe tun/,
    ],
    ['refuses --keep without --demo', {}, ['--keep'], 'impossible', /--demo \[--keep\]/],
  ];

for (const [title, host, args, mode, text] of CASES) {
  test(`npm start ${title}`, () => {
    const plan = planStart({ ...ROOT, ...host }, args);
    assert.equal(plan.mode, mode);
    assert.match(plan.messages.join('\n'), text);
  });
}

test('the demo creates a user namespace only when it is run without root privileges', () => {
  assert.equal(planStart(ROOT, ['--demo']).inUserNamespace, false);
  assert.equal(planStart({ ...ROOT, ...USER }, ['--demo']).inUserNamespace, true);
});

test("the advice for installing missing tools names the distribution's package manager", () => {
  const endings = [
    ['apt-get', 'sudo apt-get update && sudo apt-get install iproute2 nftables'],
    ['dnf', 'sudo dnf install iproute nftables'],
    ['pacman', 'sudo pacman -S iproute2 nftables'],
    ['zypper', 'sudo zypper install iproute2 nftables'],
    ['apk', 'sudo apk add iproute2 nftables'],
    [null, 'package manager: iproute2 nftables'],
  ] as const;
  for (const [packageManager, ending] of endings) {
    const advice = installAdvice(['ip', 'nft'], { packageManager, isRoot: false });
    assert.ok(advice.endsWith(ending), advice);
  }
});
