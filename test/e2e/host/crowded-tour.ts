/**
 * Follows docs/getting-started.md on a crowded server and home, and then upgrades, stops, removes
 * and uninstalls their routers. After each step, the neighbours must be unharmed, and everything
 * that Weave Net has promised so far must work.
 */
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { findTokens, NPM_STOP } from '../../support/lab/clones.ts';
import {
  createProject,
  move,
  printLogs,
  problemsOn,
  removeContainers,
} from '../../support/lab/compose-hosts.ts';
import {
  CLIENT_ADDRESS,
  type Crowd,
  type CrowdedHost,
  HOME_PORT,
} from '../../support/lab/crowded-host.ts';
import {
  formatProbe,
  type Neighbour,
  type NeighbourProbe,
  probeFilter,
} from '../../support/lab/neighbours.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const SETTLE_MS = 15_000;

/** A request to port 8080 passes through `web` and `app` to `db`, each found by its name. */
const SERVICE = 'image: busybox, stop_signal: SIGKILL, restart: unless-stopped';
const SHOP = `
services:
  db: { ${SERVICE}, command: [nc, -ll, -p, '6379', -e, echo, stock] }
  app: { ${SERVICE}, command: [nc, -ll, -p, '8000', -e, nc, db, '6379'] }
  web: { ${SERVICE}, command: [nc, -ll, -p, '80', -e, nc, app, '8000'], ports: ['8080:80'] }`;

export interface TourOptions {
  /** Whether the neighbours start before the router, or start again after each step. */
  readonly order: 'before' | 'after';
  /** The build directory of an earlier release, which runs until the upgrade. */
  readonly firstDist?: string | undefined;
}

type Check = () => Promise<unknown>;

const expectAnswer =
  (host: CrowdedHost, from: NeighbourProbe['from'], call: string, expected: RegExp): Check =>
  () =>
    host.probe({ from, call, expected });

const expectHealthy =
  ({ machine }: CrowdedHost): Check =>
  async () => {
    assert.deepEqual(await problemsOn(machine), []);
    assert.match((await machine.type('weave status')).output, /^OK:/);
  };

class Tour {
  /** The checks of what Weave Net must do at this point. They may need time to pass. */
  promises: Check[] = [];
  /** The checks of what must stay closed. They must pass at their first attempt. */
  protections: Check[] = [];
  /** An earlier release need not keep today's promises beside these neighbours. */
  isCurrent: boolean;
  readonly #t: TestContext;
  readonly #hosts: readonly CrowdedHost[];
  readonly #order: TourOptions['order'];

  constructor(t: TestContext, hosts: readonly CrowdedHost[], { order, firstDist }: TourOptions) {
    this.#t = t;
    this.#hosts = hosts;
    this.#order = order;
    this.isCurrent = firstDist === undefined;
  }

  /** Runs a step and all checks. Later steps build on it, so a failure ends the tour. */
  async step(title: string, action: () => Promise<unknown>): Promise<void> {
    const startedMs = performance.now();
    try {
      await action();
      await this.#check();
    } catch (error) {
      this.#t.diagnostic(`failed at the step: ${title}`);
      throw error;
    }
    this.#t.diagnostic(`${title}: ${((performance.now() - startedMs) / 1000).toFixed(1)} s`);
  }

  /** In the order `after`, makes the neighbours the last programs to have changed the hosts. */
  async restartNeighbours(title: string, except?: Neighbour): Promise<void> {
    if (this.#order === 'before') return;
    const restart = (host: CrowdedHost) =>
      host.restart(host.neighbours.filter((name) => name !== except));
    await this.step(title, () => Promise.all(this.#hosts.map(restart)));
  }

  async #check(): Promise<void> {
    const promises = this.isCurrent ? this.promises : [];
    await Promise.all(
      promises.map((check) =>
        waitFor('Weave Net to work', SETTLE_MS, () => check().then(() => true)),
      ),
    );
    await Promise.all([
      ...this.#hosts.map((host) => host.assertUnharmed()),
      ...this.protections.map((check) => check()),
    ]);
  }
}

/** Returns the checks of the overlay between the hosts themselves. */
async function listOverlayChecks({ server, home }: Crowd) {
  const addressOf = async (name: string): Promise<string> =>
    await waitFor(`the name ${name}`, SETTLE_MS, async () => {
      const hosts = await home.machine.ok(`getent ahostsv4 ${name}.weave.local`);
      return hosts.split(' ')[0];
    });
  const homeAddress = await addressOf('host3');
  const isHomeClosed: Check = async () => {
    const answer = await server.machine.ok(formatProbe(`ask ${homeAddress} 7000`));
    assert.equal(answer.trim(), 'closed', `${SAFETY_VIOLATION}: the server reaches the home`);
  };
  const client = new RegExp(`^1 ${RegExp.escape(homeAddress)}$`);
  return {
    works: [
      expectAnswer(home, 'host', 'ask host1.weave.local 7000', client),
      ...[await addressOf('host1'), homeAddress].map(
        (address) => () => home.probe(probeFilter('host', address)),
      ),
    ],
    isHomeClosed,
  };
}

async function followManual(tour: Tour, crowd: Crowd): Promise<void> {
  const { server, home } = crowd;
  let token = '';
  await tour.step('start the server', async () => {
    const { output } = await server.machine.type('weave launch');
    token = findTokens(output)[0] ?? assert.fail(output);
    tour.promises.push(expectHealthy(server));
  });
  await tour.step('join the home', async () => {
    await home.machine.ok(`echo ${token} | weave join ${server.address}`);
    const { works, isHomeClosed } = await listOverlayChecks(crowd);
    tour.promises.push(...works, expectHealthy(home));
    tour.protections.push(isHomeClosed);
  });
  await tour.restartNeighbours('start the neighbours after the routers');
  await tour.step('split a Compose project', async () => {
    const shopOn = ({ machine }: CrowdedHost) =>
      createProject(machine, 'shop', { 'compose.yaml': SHOP });
    await move(shopOn(home), 'host3=db,app host1=app,web');
    await move(shopOn(server));
    tour.promises.push(expectAnswer(server, 'lan', `ask ${server.address} 8080`, /^stock$/));
    // A placement is enforced when a container starts.
    await Promise.all([server, home].map((host) => host.restart(['compose'])));
  });
  await tour.step('publish a port', async () => {
    const publish = await home.machine.type(`weave publish host1:${HOME_PORT} host3:${HOME_PORT}`);
    if (tour.isCurrent) assert.equal(publish.code, 0, publish.output);
    const call = `ask ${server.address} ${HOME_PORT} ${CLIENT_ADDRESS}`;
    const client = new RegExp(`^3 ${RegExp.escape(CLIENT_ADDRESS)}$`);
    tour.promises.push(expectAnswer(server, 'lan', call, client));
    // The last step of the page changes no setting, so it needs no checks of its own.
    await home.machine.ok(
      "tar -czf /root/weave.tar.gz --exclude='*join-tokens.json' -C / etc/weave var/lib/weave",
    );
  });
  await tour.restartNeighbours('start the neighbours after the publication');
}

async function disruptRouters(tour: Tour, { server, home }: Crowd): Promise<void> {
  const onBoth = (script: string) =>
    Promise.all([server, home].map(({ machine }) => machine.ok(script)));
  await tour.step('upgrade', async () => {
    for (const { machine } of [server, home]) {
      machine.installPrograms();
      await machine.ok('weave launch --take-over');
    }
    tour.isCurrent = true;
  });
  const promises = tour.promises;
  for (const [title, script] of [
    ['stop the routers', 'weave stop'],
    ['kill the routers', "kill -KILL $(weave report -f '{{.WeaveNet.pid}}')"],
  ] as const) {
    tour.promises = [];
    await tour.step(title, () => onBoth(script));
    // Only a running router can make room for wg-quick (spec/behaviour/routes.md#other-vpns).
    await tour.restartNeighbours('start the neighbours without routers', 'wg_quick');
    tour.promises = promises;
    await tour.step('start the routers again', () => onBoth('weave launch'));
  }
}

async function leave(tour: Tour, { server, home }: Crowd): Promise<void> {
  await tour.step('remove the server', async () => {
    await home.machine.ok('weave remove --yes host1');
    const call = `ask ${server.address} ${HOME_PORT} ${CLIENT_ADDRESS}`;
    tour.promises = [
      async () => {
        const codes = (await problemsOn(server.machine)).map(({ code }) => code);
        assert.ok(codes.includes('not-a-member'), `the server reports only [${codes}]`);
      },
      expectAnswer(server, 'lan', call, /^closed$/),
    ];
  });
  await tour.step('uninstall', async () => {
    tour.promises = [];
    tour.protections = [];
    // A purge leaves the settings alone if it finds the package's program. Docker creates
    // docker_gwbridge for the containers of any plugin, and never removes it.
    const purge = `set -e; (cd /root/shop; docker compose down); rm /usr/bin/weave
      ${NPM_STOP} --purge --yes
      docker network rm docker_gwbridge`;
    await Promise.all([server, home].map(({ machine }) => machine.ok(purge)));
  });
}

export async function takeTour(t: TestContext, crowd: Crowd, options: TourOptions): Promise<void> {
  const hosts = [crowd.server, crowd.home];
  const machines = hosts.map(({ machine }) => machine);
  const tour = new Tour(t, hosts, options);
  const listSettings = () => Promise.all(hosts.map((host) => host.listSettings()));
  try {
    for (const machine of machines) machine.installPrograms(options.firstDist);
    await tour.step('start the neighbours', () => Promise.all(hosts.map((host) => host.start())));
    const before = await listSettings();
    await followManual(tour, crowd);
    await disruptRouters(tour, crowd);
    await leave(tour, crowd);
    const after = await listSettings();
    for (const [index, lines] of after.entries()) {
      const [then, now] = [new Set(before[index]), new Set(lines)];
      const changes = { lost: [...then.difference(now)], left: [...now.difference(then)] };
      assert.deepEqual(changes, { lost: [], left: [] });
    }
  } catch (error) {
    printLogs(t, machines);
    throw error;
  } finally {
    await removeContainers(machines);
  }
}
