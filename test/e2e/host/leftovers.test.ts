/**
 * Tests that Weave Net recognises everything that it installs on a host. Each item is modified as
 * other programs would modify it, and must then be restored exactly once. After a reset the host
 * must match its state before launch, which also catches items that the cleanup list omits.
 *
 * @tools iptables
 */

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { promisify } from 'node:util';
import { DIST, WEAVE } from '../../support/bundles.ts';
import { PASSWORD } from '../../support/e2e.ts';
import { requireNetns, requireTool, requireTun } from '../../support/requirements.ts';
import { waitFor } from '../../support/wait.ts';

const REPAIR_MS = 8_000;
const CLEAN_UP = join(DIST, 'router/clean-up-main.js');

/** Sets up a host with private files, processes and network, and a default-deny firewall. */
const SET_UP = `
  mount --make-rprivate / && mount -t sysfs none /sys
  cp -a /etc /tmp/etc-$$ && mount -t tmpfs none /etc
  cp -a /tmp/etc-$$/. /etc && rm -r /tmp/etc-$$
  for folder in /run /opt /var/lib /var/log; do mount -t tmpfs none $folder; done
  mkdir -p /run/netns /run/docker/plugins /etc/cni/net.d /opt/cni/bin /etc/netns/other
  rm -rf /etc/weave /etc/cni/net.d/*
  echo 'nameserver 192.0.2.53' > /etc/netns/other/resolv.conf
  printf '# of the administrator\\n127.0.0.1\\tlocalhost\\n192.0.2.7 printer\\n' > /etc/hosts
  sysctl -qw net.ipv6.conf.default.accept_dad=0
  ip link set lo up
  ip link add eth0 type veth peer name cable && ip addr add 192.0.2.2/24 dev eth0
  ip link set eth0 up && ip link set cable up && ip route add default via 192.0.2.1
  ip netns add blue
  for tool in iptables ip6tables; do
    $tool -P FORWARD DROP && $tool -A INPUT -i lo -j ACCEPT && $tool -A INPUT -p icmp -j DROP
  done
  iptables -P INPUT DROP
`;

/** Commands that snapshot the host's state, excluding counters and Weave Net's own directories. */
const STATE = [
  'ip -o link | sed -E "s/^[0-9]+: //; s/@if[0-9]+//; s/(qlen|state) [^ ]+//g"',
  'ip -o addr | sed -E "s/^[0-9]+: //; s/valid_lft.*//"',
  'ip route show table all; ip -6 route show table all | sort; ip rule; ip -6 rule; ip xfrm policy',
  'iptables-save | sed -E "/^#/d; s/\\[.*//"; ip6tables-save | sed -E "/^#/d; s/\\[.*//"',
  'nft -s list ruleset',
  'sysctl -a 2> /dev/null | grep ^net | grep -vE "netfilter|nf_log"',
  'find /etc /run /opt \\( -path /etc/weave -o -path /run/weave -o -path /run/netns \\) -prune -o ' +
    '\\( -type f -exec md5sum {} + \\) -o -print | sort',
];

const ROUTES = '(ip route show dev weave; ip -6 route show dev weave root fd00::/8) | sort';
const TEXTS = '$(ls /etc/hosts /etc/netns/blue/resolv.conf 2> /dev/null || true)';
/** Prints Weave Net's routing rules as arguments for `ip rule add`, without their `proto` tag. */
const OWN_RULES = (priority: string) =>
  `ip rule | sed -nE 's/^327(0[78]|10):(.*) proto 87/priority ${priority}\\1 \\2/p'`;

/** Scripts that modify the installed state in the ways that other programs do. */
const DISTURBANCES: Readonly<Record<string, string>> = {
  'saved and restored': `
    for tool in iptables ip6tables; do
      $tool-save > /tmp/$tool && $tool -F && $tool -X && $tool-restore < /tmp/$tool
    done
    nft list ruleset > /tmp/ruleset && nft flush ruleset && nft -f /tmp/ruleset
    ${OWN_RULES('327')} | while read -r rule; do ip rule del $rule; ip rule add $rule; done`,
  doubled: `
    for tool in iptables ip6tables; do $tool-save | $tool-restore -n; done
    for file in ${TEXTS}; do cat $file $file > /tmp/file; cat /tmp/file > $file; done
    ${OWN_RULES('326')} | while read -r rule; do ip rule add $rule; done`,
  reordered: `
    for tool in iptables ip6tables; do
      $tool -A FORWARD -j REJECT
      $tool -D FORWARD -j weave/FORWARD && $tool -A FORWARD -j weave/FORWARD
    done
    for file in ${TEXTS}; do tac $file > /tmp/file; cat /tmp/file > $file; done`,
  'stripped of comments': `
    sed -i 's/#.*//; /^$/d' ${TEXTS} /opt/cni/bin/weave-net
    nft -s list ruleset | sed -E 's/ comment "[^"]*"//' > /tmp/ruleset
    nft flush ruleset && nft -f /tmp/ruleset`,
  'flushed by a network manager': `
    ip route flush dev weave; ip -6 route flush dev weave root fd00::/8`,
  'changed by a monitoring tool': `
    for port in $(ip -o link | grep -o 'vethwe[^:@]*'); do
      ip link set $port alias "uplink of $port"
    done`,
};

class Machine {
  readonly #pid: number;

  private constructor(pid: number) {
    this.#pid = pid;
  }

  static async boot(t: TestContext): Promise<Machine> {
    const argv = ['--fork', '--kill-child', '--pid', '--mount-proc', '--net', '--uts'];
    const unshare = spawn('unshare', [...argv, 'sh', '-c', 'echo up; exec sleep 1200']);
    t.after(() => unshare.kill('SIGKILL'));
    await new Promise((resolve) => unshare.stdout.once('data', resolve));
    const { pid } = unshare;
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8');
    const machine = new Machine(Number(children.trim()));
    await machine.run(SET_UP);
    return machine;
  }

  async run(script: string): Promise<string> {
    const inside = ['-t', `${this.#pid}`, '-m', '-p', '-n', '-u', 'sh', '-ec', script];
    const options = { maxBuffer: 64 * 1024 ** 2, cwd: '/' };
    return (await promisify(execFile)('nsenter', inside, options)).stdout;
  }

  weave = (words: string): Promise<string> =>
    this.run(`${process.execPath} ${WEAVE} ${words} < /dev/null`);

  state = (): Promise<readonly string[]> => Promise.all(STATE.map((command) => this.run(command)));

  leftovers = async (): Promise<readonly string[]> =>
    (await this.run(`${process.execPath} ${CLEAN_UP}`)).trimEnd().split('\n').sort();
}

/**
 * The kinds of state expected after each attach command. A host that acts as a gateway has no reply
 * routing rules, so both cases are needed.
 */
const WORKLOADS = {
  'attach blue': ['interfaces', 'nftables', 'rules in', 'lines in', 'resolv.conf', 'CNI'],
  'attach 10.2.1.1/24 blue': ['interfaces', 'nftables', 'rules in', 'lines in', 'routes', 'CNI'],
};

async function launch(
  machine: Machine,
  attach: string,
  kinds: readonly string[],
): Promise<readonly string[]> {
  await machine.weave(`launch --no-discovery --password=${PASSWORD} --ipalloc-range 10.32.0.0/12`);
  await machine.weave('setup');
  await machine.weave(attach);
  await machine.weave('allow nobody blue');
  await machine.weave('route add 192.0.2.0/24 --no-masquerade');
  await machine.weave('allow 192.0.2.7 blue');
  return await waitFor('all leftovers', REPAIR_MS, async () => {
    const leftovers = await machine.leftovers();
    const missing = kinds.filter(
      (kind) => !leftovers.some((leftover) => leftover.startsWith(kind)),
    );
    if (missing.length > 0) throw new Error(`no ${missing.join(', ')}`);
    return leftovers;
  });
}

for (const [attach, kinds] of Object.entries(WORKLOADS)) {
  test(`host configuration created by "weave ${attach}" is repaired if modified, and is removed by weave reset`, async (t) => {
    const tools = ['iptables-save', 'ip6tables-save', 'unshare', 'nsenter', 'sysctl'];
    if (!requireTun(t) || !requireNetns(t) || !tools.every((tool) => requireTool(t, tool))) return;
    const machine = await Machine.boot(t);
    const before = await machine.state();
    await launch(machine, attach, kinds);
    await machine.weave('reset');
    for (const [index, text] of (await machine.state()).entries()) {
      assert.equal(text, before[index], STATE[index]);
    }

    const leftovers = await launch(machine, attach, kinds);
    assert.deepEqual([...new Set(leftovers)], leftovers, 'each leftover is listed once');
    const routes = (): Promise<string> => machine.run(ROUTES);
    const ownRoutes = await waitFor('a route', REPAIR_MS, async () => (await routes()) || null);
    for (const [name, script] of Object.entries(DISTURBANCES)) {
      await machine.run(script);
      let now: readonly string[] = [];
      const isRepaired = async (): Promise<boolean> => {
        now = await machine.leftovers();
        return now.join() === leftovers.join() && (await routes()) === ownRoutes;
      };
      await waitFor('repair', REPAIR_MS, isRepaired).catch(async () =>
        assert.deepEqual([now, await routes()], [leftovers, ownRoutes], name),
      );
      assert.match(await machine.weave('ps --legacy'), /^blue .*10\./m, name);
    }
    await machine.weave('reset');
    assert.deepEqual(await machine.leftovers(), ['']);

    // Reset must also recognise modified state when no router is running to repair it.
    await launch(machine, attach, kinds);
    const pid = await machine.weave("report -f '{{.WeaveNet.pid}}'");
    await machine.run(`kill -KILL ${pid}`);
    for (const script of Object.values(DISTURBANCES)) await machine.run(script);
    const blind = `setpriv --bounding-set -net_admin ${process.execPath} ${CLEAN_UP}`;
    await assert.rejects(machine.run(blind), /failed to list IP forwarding: .*list nftables rules/);
    await machine.weave('reset --force');
    assert.deepEqual(await machine.leftovers(), ['']);
  });
}
