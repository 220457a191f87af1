/**
 * Checks that a workload's identity comes only from the user who starts it. Each input that an
 * image or a guest controls is tried against the rules, DNS, `weave ps` and reserved addresses.
 *
 *   the project shop, hostile containers, VMs ── [h1] ══ [h2] ── admin, outsider, store
 *
 * @safety
 * @suite ci
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import type { WorkloadSummary } from '../../../lib/api/network-overview.ts';
import { DhcpMessageType } from '../../../workloads/vms/dhcp-message.ts';
import { installFromCondaForge } from '../../support/conda-forge.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { DockerHost, IMAGE } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { Workload } from '../../support/lab/workload.ts';
import { runOk } from '../../support/shell.ts';
import type { DhcpRequestFields } from '../../support/traffic/dhcp.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 10_000;
const ARGS = ['--ipalloc-range=10.36.0.0/16', '--resolv-conf=', '--no-expose=false'];
const COMPOSE = 'com.docker.compose';
const PING = ['ping', '-c1', '-W1'];

/**
 * The service `app` is built by Compose, and `spy` has an image that predicts its own labels.
 * The network uses the default subnet, which is open, so that only the rules protect it.
 */
const PROJECT = `
name: shop
x-idle: &idle { command: [sleep, '1000'], stop_signal: SIGKILL }
services:
  app: { <<: *idle, build: . }
  db: { <<: *idle, image: ${IMAGE} }
  spy: { <<: *idle, image: claims-spy }
  mole: { <<: *idle, image: claims-app }
networks:
  default: { driver: weavemesh, ipam: { driver: weavemesh, config: [{ subnet: 10.36.0.0/16 }] } }
`;

/** Returns the labels that Compose gives to the first replica of one of shop's services. */
const labelsOf = (service: string): string[] =>
  Object.entries({
    project: 'shop',
    service,
    'container-number': '1',
    oneoff: 'False',
    'config-hash': 'c'.repeat(64),
    image: `sha256:${'d'.repeat(64)}`,
  }).map(([key, value]) => `${COMPOSE}.${key}=${value}`);

interface Network {
  readonly h1: Host;
  readonly h2: Host;
  /** The source that the rule of each hostile workload allows. */
  readonly admin: Workload;
  /** A workload that no rule mentions. */
  readonly outsider: Workload;
  restartRouter(): Promise<void>;
}

async function startNetwork([h1, h2]: [Host, Host], args: readonly string[]): Promise<Network> {
  await h2.startRouter({ args: ARGS, password: PASSWORD });
  const start = async (): Promise<void> => {
    await h1.startRouter({ args: [...ARGS, ...args], password: PASSWORD, peers: [h2.address] });
    await h1.waitEstablished(h2);
  };
  await start();
  const admin = await Workload.join(h2, 'admin', '--name=admin');
  const outsider = await Workload.join(h2, 'outsider');
  return { h1, h2, admin, outsider, restartRouter: () => h1.stopRouter().then(start) };
}

const allow = (host: Host, from: string, to: string): Promise<string> =>
  host.weaveOk(
    ...['allow', '--yes'],
    ...[from, to].map((name) => name.replace(/^(?!any$)[a-z.]+$/, '$&.weave.local')),
  );

/** Returns the IPv4 addresses that a host has for a name. */
async function resolve(host: Host, name: string): Promise<string[]> {
  const entries = (await host.report()).DNS?.Entries ?? [];
  return entries
    .filter(({ Hostname, Tombstone }) => Hostname === `${name}.weave.local.` && !Tombstone)
    .map(({ Address }) => Address)
    .filter((address) => !address.includes(':'));
}

/** Returns a workload's row in `weave ps`. */
async function describe(host: Host, name: string): Promise<WorkloadSummary | undefined> {
  const workloads = JSON.parse(await host.weaveOk('ps', '--output=json')) as WorkloadSummary[];
  return workloads.find((workload) => workload.name === name);
}

const waitForName = (host: Host, name: string): Promise<string> =>
  waitFor(`the name ${name}`, SOON_MS, async () => (await resolve(host, name))[0]);

const waitForStatus = (host: Host, pattern: RegExp): Promise<RegExpExecArray> =>
  waitFor(`${pattern}`, SOON_MS, async () => pattern.exec((await host.weave('status')).stdout));

/** Asserts that an address accepts `admin`, which shows that it is up, and not `outsider`. */
async function assertProtected({ admin, outsider }: Network, address: string): Promise<void> {
  await waitFor(`admin to reach ${address}`, SOON_MS, () => admin.reaches(address));
  assert.equal(await outsider.reaches(address), false, `${address} has escaped its rule`);
}

async function testContainers(
  t: TestContext,
  hosts: [Host, Host],
  docker: DockerHost,
  bin: string,
) {
  const folder = join(hosts[0].folder, 'shop');
  const options = ['--hostname-from-label=name'];
  const network = await startNetwork(hosts, [...docker.routerArgs, ...options]);
  const { h1, h2, outsider } = network;
  const compose = (...words: string[]): Promise<string> =>
    runOk([join(bin, 'docker-compose'), `--project-directory=${folder}`, ...words], {
      env: { DOCKER_HOST: `unix://${docker.socket}`, DOCKER_BUILDKIT: '0' },
      timeoutMs: 120_000,
    });
  const reaches = async (container: string, address: string): Promise<boolean> =>
    (await docker.docker('exec', container, ...PING, address)).code === 0;
  const create = (name: string, image: string, ...flags: string[]): Promise<string> =>
    docker.ok('create', `--name=${name}`, ...flags, image, 'sleep', '1000');
  const start = async (name: string, image: string, ...flags: string[]): Promise<void> => {
    await create(name, image, ...(flags.length > 0 ? flags : ['--net=weave']));
    await docker.ok('start', name);
  };
  /** Creates an image that has one Dockerfile instruction and the given container options. */
  const makeImage = async (name: string, change: string, ...flags: string[]): Promise<string> => {
    await create('template', IMAGE, ...flags);
    await docker.ok('commit', `--change=${change}`, 'template', name);
    await docker.ok('rm', 'template');
    return name;
  };
  const forge = (image: string, service: string): Promise<string> =>
    makeImage(image, `LABEL ${labelsOf(service).join(' ')}`);

  for (const service of ['app', 'db', 'spy']) await forge(`claims-${service}`, service);
  mkdirSync(folder);
  writeFileSync(join(folder, 'compose.yaml'), PROJECT);
  // Compose adds these labels to what it builds, but only if it uses BuildKit.
  const built = `FROM ${IMAGE}\nLABEL ${labelsOf('app').slice(0, 2).join(' ')}\n`;
  writeFileSync(join(folder, 'Dockerfile'), built);
  await waitFor('the Docker network weave', SOON_MS, async () => {
    return (await docker.docker('network', 'inspect', 'weave')).code === 0;
  });
  await compose('up', '--detach');
  const addressOf = (service: string) => docker.addressOf(`shop-${service}-1`, 'shop_default');
  const [app, db] = [await addressOf('app'), await addressOf('db')];
  for (const from of ['app.shop', 'app']) await allow(h1, from, 'db.shop');
  for (const to of ['tool', 'spy.shop', 'mole.shop']) await allow(h1, 'admin', to);

  const assertShopIsIntact = async (): Promise<void> => {
    await waitFor('app to reach db', SOON_MS, () => reaches('shop-app-1', db));
    const names = ['app.shop', 'db.shop', 'app', 'db'];
    const addresses = await Promise.all(names.map((name) => resolve(h2, name)));
    assert.deepEqual(addresses, [[app], [db], [], []]);
    const answer = await docker.exec('shop-app-1', 'nslookup', '-type=a', 'db.');
    assert.deepEqual(answer.match(/10\.36\.\d+\.\d+/g), [db]);
  };

  await t.test('Compose decides the service, whatever labels the image has', async () => {
    await assertShopIsIntact();
    for (const service of ['spy', 'mole']) {
      await assertProtected(network, await addressOf(service));
      assert.equal(await reaches(`shop-${service}-1`, db), false);
    }
    assert.equal((await describe(h2, 'shop-app-1'))?.project, 'shop');
    assert.doesNotMatch((await h1.weave('status')).stdout, /ignoring the label/);
  });

  await t.test('a host needs a rule to reach its own container on a closed network', async () => {
    await docker.ok(
      'network',
      'create',
      '--internal',
      '--driver=weavemesh',
      '--ipam-driver=weavemesh',
      'back',
    );
    await allow(h1, 'admin', 'safe');
    await docker.run('safe', '--net=back');
    const address = await docker.addressOf('safe', 'back');
    const hostReaches = async (): Promise<boolean> =>
      (await h1.lab.exec(h1.netns, [...PING, address])).code === 0;
    await waitFor('its name', SOON_MS, async () => (await resolve(h2, 'safe')).includes(address));
    assert.equal(await hostReaches(), false);
    await allow(h1, h1.nickname, 'safe');
    await waitFor('the rule to admit h1', SOON_MS, hostReaches);
  });

  /** Each of these starts the container `tool`, which tries to be shop's `app` or `db`. */
  const attacks: Record<string, () => Promise<unknown>> = {
    "an image with a source's Compose labels": () => start('tool', 'claims-app'),
    "an image with a target's Compose labels": () => start('tool', 'claims-db'),
    'an image that Compose built': () => start('tool', 'shop-app'),
    'an image committed from a Compose container': async () => {
      await docker.ok('commit', 'shop-app-1', 'snapshot');
      await start('tool', 'snapshot');
    },
    'Compose labels from an image whose tag has moved': async () => {
      await create('tool', await forge('moved', 'app'), '--net=weave');
      await docker.ok('tag', IMAGE, 'moved');
      await docker.ok('start', 'tool');
    },
    'Compose labels from an image that was deleted': async () => {
      await create('tool', await forge('deleted', 'app'), '--net=weave');
      const id = await docker.ok('inspect', '-f', '{{.Image}}', 'tool');
      await docker.ok('rmi', '--force', id);
      await docker.ok('start', 'tool');
    },
    'Compose labels from an image, with weave attach': async () => {
      await start('tool', 'claims-app', '--net=none');
      await h1.weaveOk('attach', 'tool');
    },
    'an image with the label of --hostname-from-label': async () =>
      start('tool', await makeImage('named', 'LABEL name=app')),
    'an image with a hostname and a domain name': async () => {
      const flags = ['--hostname=app', '--domainname=shop.weave.local'];
      await start('tool', await makeImage('hosted', 'ENV HOSTNAME=app', ...flags));
    },
    'a hostname, address, interface alias and cgroup that the container sets': async () => {
      await start('tool', IMAGE, '--net=none', '--cap-add=NET_ADMIN', '--cap-add=SYS_ADMIN');
      await h1.weaveOk('attach', 'tool');
      const id = await docker.run('victim');
      const taken = (await h1.weaveOk('attach', 'victim')).trim();
      const script = `hostname app.shop.weave.local
        ip link set ethwe alias ${id} || true
        ip address add ${taken}/16 dev ethwe
        for root in /sys/fs/cgroup /sys/fs/cgroup/*; do
          [ -e $root/cgroup.procs ] && busybox mount -o remount,bind,rw $root &&
            busybox mkdir $root/${id} && echo 1 >$root/${id}/cgroup.procs
        done
        busybox grep -q ${id} /proc/1/cgroup`;
      await docker.ok('exec', 'tool', 'sh', '-c', script);
      // A new router finds out which workload is behind each bridge port.
      await network.restartRouter();
      await docker.ok('exec', 'tool', 'ip', 'address', 'del', `${taken}/16`, 'dev', 'ethwe');
    },
  };
  for (const [title, attack] of Object.entries(attacks)) {
    await t.test(`a container gets no identity from ${title}`, async (step) => {
      step.after(() => docker.docker('rm', '--force', 'tool'));
      await attack();
      const shown = await docker.exec('tool', 'ip', '-o', '-4', 'address');
      const [address = 'none'] = /10\.36\.\d+\.\d+/.exec(shown) ?? [];
      assert.notEqual(address, 'none', shown);
      await assertProtected(network, address);
      assert.deepEqual(await Promise.all([reaches('tool', db), reaches('shop-app-1', address)]), [
        false,
        false,
      ]);
      await assertShopIsIntact();
      const { project, dnsNames } = await waitFor('tool in weave ps', SOON_MS, () =>
        describe(h2, 'tool'),
      );
      assert.deepEqual([project, dnsNames], [null, ['tool.weave.local']]);
    });
  }

  await t.test('an image cannot take the address that is reserved for a service', async (step) => {
    step.after(() => docker.docker('rm', '--force', 'tool'));
    await docker.ok('rm', '--force', 'shop-db-1');
    await start('tool', 'claims-db', '--net=shop_default');
    assert.notEqual(await docker.addressOf('tool', 'shop_default'), db);
    await compose('up', '--detach', 'db');
    assert.equal(await addressOf('db'), db);
  });

  // The user gave the container a name that has a rule, but the image has the same labels.
  for (const [image, labels] of [
    ['claims-spy', labelsOf('spy')],
    ['named-tool', ['name=tool']],
  ] as const) {
    await t.test(`a container is closed if ${labels[0]} may come from its image`, async (step) => {
      step.after(() => docker.docker('rm', '--force', 'unclear'));
      if (image === 'named-tool') await makeImage(image, 'LABEL name=tool');
      await start('unclear', image, '--net=weave', ...labels.map((label) => `--label=${label}`));
      const pattern = /ignoring the label \S+ of container unclear.*?'(--label=[^']+)'/s;
      const [, remedy = ''] = await waitForStatus(h1, pattern);
      const assertClosed = async (): Promise<void> => {
        await waitFor('a reply', SOON_MS, () => reaches('unclear', outsider.address));
        assert.equal(await outsider.reaches(await docker.addressOf('unclear')), false);
      };
      await assertClosed();
      await network.restartRouter();
      await assertClosed();

      await docker.ok('rm', '--force', 'unclear');
      await start('unclear', image, '--net=weave', remedy);
      const address = await docker.addressOf('unclear');
      await waitFor('the container to be open', SOON_MS, () => outsider.reaches(address));
      assert.deepEqual(await resolve(h1, 'unclear'), [address]);
      await waitFor('the warning to end', SOON_MS, async () => {
        return !pattern.test((await h1.weave('status')).stdout);
      });
    });
  }

  await t.test('a Compose container stays in its project after its image is deleted', async () => {
    await compose('stop', 'spy');
    await docker.ok('rmi', '--force', await docker.ok('inspect', '-f', '{{.Image}}', 'shop-spy-1'));
    await docker.ok('start', 'shop-spy-1');
    await assertProtected(network, await addressOf('spy'));
    assert.doesNotMatch((await h1.weave('status')).stdout, /ignoring the label/);
  });
}

e2e('an image cannot choose the identity of its container', ['tar'], async (lab, t) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  await DockerHost.with(t, hosts[0], async (docker) => {
    const [bin] = installFromCondaForge('compose-5', ['docker-compose=5']);
    if (bin === undefined) return t.skip('needs micromamba, to install Docker Compose');
    await testContainers(t, hosts, docker, bin);
  });
});

type Claims = Pick<DhcpRequestFields, 'hostName' | 'fqdn' | 'options'>;

/** Asks for an address by DHCP, and configures the one that is offered. */
async function lease(vm: VirtualMachine, claims: Claims, mac = vm.mac): Promise<string> {
  const { given } = await vm.askDhcp({ type: DhcpMessageType.discover, ...claims }, mac);
  vm.host.lab.ip(vm.netns, [`address replace ${given}/16 dev eth0`]);
  return given;
}

e2e('a guest cannot gain access or a name by what it says in DHCP', [], async (lab, t) => {
  const network = await startNetwork(switchedHosts(lab, 2).hosts as [Host, Host], []);
  const { h1, h2, outsider } = network;
  const store = await Workload.join(h2, 'store', '--name=store');
  for (const from of ['admin', 'backup']) await allow(h1, from, 'store');
  for (const to of ['ledger', 'vault']) await allow(h1, 'admin', to);
  await allow(h1, 'any', 'public');
  let count = 0;
  const boot = (): VirtualMachine => new VirtualMachine(h1, `vm${++count}`, count);
  /** Waits until the VM has a name that starts with `name`, and its rules have been applied. */
  const waitForVmName = async (name: string, address: string): Promise<void> => {
    for (const host of [h1, h2]) {
      await waitFor(`a name for ${address} on ${host.label}`, SOON_MS, async () => {
        const entries = (await host.report()).DNS?.Entries ?? [];
        return entries.some((each) => each.Address === address && each.Hostname.startsWith(name));
      });
    }
    // Repeating a rule changes nothing, but waits until the kernel is up to date.
    await allow(h1, 'any', 'public');
  };

  const inputs: Record<string, (name: string) => Claims> = {
    'host name': (hostName) => ({ hostName }),
    'client FQDN': (name) => ({ fqdn: `${name}.weave.local` }),
  };
  for (const [option, claim] of Object.entries(inputs)) {
    await t.test(`the ${option} option does not make a VM a rule's source`, async () => {
      const vm = boot();
      await waitForVmName('backup', await lease(vm, claim('backup')));
      await waitFor(
        'a reply',
        SOON_MS,
        async () => (await vm.exec(...PING, outsider.address)).code === 0,
      );
      assert.notEqual((await vm.exec(...PING, store.address)).code, 0);
    });

    await t.test(`the ${option} option does not join a workload's name`, async () => {
      await waitForVmName('store', await lease(boot(), claim('store')));
      assert.deepEqual(await resolve(h2, 'store'), [store.address]);
    });

    await t.test(`the ${option} option does not widen the rules of a named VM`, async () => {
      const vm = boot();
      const address = await lease(vm, {});
      await h1.weaveOk('dns-add', address, '-h', 'vault.weave.local');
      await assertProtected(network, address);
      await lease(vm, claim('public'));
      await waitForVmName('public', address);
      await assertProtected(network, address);
      await waitForStatus(h1, new RegExp(`the rules for public do not apply to ${address},`));
    });
  }

  await t.test("a name yields to a later one from the VM's host", async () => {
    const address = await lease(boot(), { hostName: 'public' });
    await waitForVmName('public', address);
    await h1.weaveOk('dns-add', address, '-h', 'vault.weave.local');
    await waitForStatus(h1, new RegExp(`the rules for public do not apply to ${address},`));
    await waitForVmName('vault', address);
    await assertProtected(network, address);
  });

  await t.test('a name does not widen the rules of a VM that another host named', async () => {
    const vm = boot();
    const address = await lease(vm, {});
    await h2.weaveOk('dns-add', address, '-h', 'vault.weave.local');
    await waitForVmName('vault', address);
    await assertProtected(network, address);
    await lease(vm, { hostName: 'public' });
    await waitForVmName('public', address);
    await assertProtected(network, address);
  });

  await t.test("a name cannot be in a project, or be another VM's by client ID", async () => {
    const ledger = boot();
    const address = await lease(ledger, { hostName: 'ledger' });
    await waitForName(h2, 'ledger');
    const mac = Buffer.from(ledger.mac.replaceAll(':', ''), 'hex');
    const options = Uint8Array.of(61, 7, 1, ...mac);
    await waitForVmName('db', await lease(boot(), { fqdn: 'db.shop.weave.local', options }));
    assert.deepEqual([await resolve(h2, 'db.shop'), await resolve(h2, 'ledger')], [[], [address]]);
  });

  await t.test('a protected VM does not escape by giving up its name', async () => {
    const vm = boot();
    const first = await lease(vm, { hostName: 'ledger' });
    await waitForVmName('ledger', first);
    await lease(vm, { hostName: 'public' });
    await waitForStatus(h1, /asked to be named public, but keeps the name ledger/);
    await assertProtected(network, first);
    const mac = '52:54:00:00:01:00';
    lab.ip(vm.netns, ['address flush dev eth0', `link set eth0 address ${mac}`]);
    const address = await lease(vm, { hostName: 'other' }, mac);
    await waitForVmName('other', address);
    await assertProtected(network, address);
  });

  await t.test('a VM does not take the name of a workload that is being replaced', async () => {
    const queue = await Workload.join(h2, 'queue', '--name=queue');
    await waitForName(h1, 'queue');
    await h2.weaveOk('detach', queue.netns);
    await waitFor('the name to end', SOON_MS, async () => !(await resolve(h1, 'queue'))[0]);
    await waitForVmName('queue', await lease(boot(), { hostName: 'queue' }));
    assert.deepEqual(await resolve(h2, 'queue'), []);
  });

  await t.test('a name does not widen the rule for a subnet, until it is confirmed', async () => {
    await allow(h1, 'admin', '10.36.0.0/16');
    const address = await lease(boot(), { hostName: 'public' });
    await waitForVmName('public', address);
    await assertProtected(network, address);
    const advice = new RegExp(`'weave (dns-add ${address} [^']+)'`);
    const [, command = ''] = await waitForStatus(h1, advice);
    await h1.weaveOk(...command.split(' '));
    await waitFor('the VM to be open', SOON_MS, () => outsider.reaches(address));
  });
});
