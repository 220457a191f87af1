/** Connects to the published ports from the Internet, and compares the results with the model. */
import { underLoad } from '../support/wait.ts';
import { formatPublicPort } from './access-operations.ts';
import type { Beacon } from './agent.ts';
import {
  expectPublication,
  expectPublishedTarget,
  hasPublication,
  listPublishedTargets,
} from './expected-traffic.ts';
import {
  hostById,
  isWhole,
  type Model,
  members,
  type Publication,
  publicAddress,
} from './model.ts';
import { agentOf, PROBE_TIMEOUT_MS, SILENCE_MS } from './probing.ts';
import type { Random } from './random.ts';
import type { Sandbox } from './sandbox.ts';
import { type Check, violation } from './violation.ts';

/** The client's address. It differs from the web server's, which the operator's firewall may block. */
const CLIENT_ADDRESS = '198.51.100.53';

const endOf = (model: Model, { server, port }: Publication) => ({
  address: publicAddress(hostById(model, server)),
  port,
  localAddress: CLIENT_ADDRESS,
});

const labelOf = (publication: Publication): string =>
  `a client -> ${publication.server}:${formatPublicPort(publication)}`;

function checkPort(sandbox: Sandbox, model: Model, publication: Publication): Check {
  const isOpen = expectPublication(model, publication).result === 'open';
  const subject = labelOf(publication);
  return async () => {
    const echo = await agentOf(sandbox, { kind: 'internet', id: 'internet' }).call('probe', {
      ...endOf(model, publication),
      protocol: publication.protocol,
      timeoutMs: underLoad(isOpen ? PROBE_TIMEOUT_MS : SILENCE_MS),
    });
    if (echo === null)
      return isOpen ? [violation('no-connection:published', subject, 'gets no reply')] : [];
    const target = listPublishedTargets(model, publication).find(({ id }) => id === echo.id);
    if (target === undefined) return [violation('wrong-machine', subject, `${echo.id} replies`)];
    const expected = expectPublishedTarget(model, publication, target);
    if ('why' in expected)
      return [violation('connects:published', subject, `connects although ${expected.why}`)];
    return echo.source === CLIENT_ADDRESS
      ? []
      : [violation('wrong-source', subject, `comes from ${echo.source}, not ${CLIENT_ADDRESS}`)];
  };
}

/** Checks every port that has ever been published, including the client's address. */
export const listPublishedPortChecks = (sandbox: Sandbox, model: Model): Check[] =>
  model.seenPublications.map((publication) => checkPort(sandbox, model, publication));

/**
 * Lets clients use the working ports after each failure of a check. A target that cannot test its
 * port over its own line waits for a real client (spec/behaviour/publish.md#the-test).
 */
export const withClients =
  (sandbox: Sandbox, model: Model, check: Check): Check =>
  async () => {
    const violations = await check();
    const open = (violations.length > 0 ? model.seenPublications : []).filter(
      (each) => expectPublication(model, each).result === 'open',
    );
    await Promise.all(open.map((each) => checkPort(sandbox, model, each)()));
    return violations;
  };

/** Checks that `weave trace`, on any member, tells whether one of the publications works. */
export function checkPublicationTrace(sandbox: Sandbox, model: Model, random: Random): Check[] {
  if (!isWhole(model)) return [];
  const host = random.pick(members(model));
  const current = model.seenPublications.filter((each) => hasPublication(host, each));
  if (current.length === 0) return [];
  const publication = random.pick(current);
  const { result } = expectPublication(model, publication);
  if (result === 'unspecified') return [];
  const args = `trace any ${hostById(model, publication.server).name} ${formatPublicPort(publication)}`;
  return [
    async () => {
      const { code, output } = await sandbox.query(host.id, args);
      const detail = `the port is ${result}, but it exits with ${code}\n${output}`;
      return (code === 0) === (result === 'open')
        ? []
        : [violation(`trace-disagrees:${result}`, `on ${host.id} weave ${args}`, detail)];
    },
  ];
}

/** Returns a beacon for each target that a published UDP port must not lead to during a step. */
export function listPublicationBeacons([before, after]: readonly [Model, Model]): Beacon[] {
  const listBlocked = (model: Model, publication: Publication): string[] =>
    listPublishedTargets(model, publication)
      .filter((target) => expectPublishedTarget(model, publication, target).result === 'blocked')
      .map(({ id }) => id);
  return after.seenPublications
    .filter(({ protocol }) => protocol === 'udp')
    .flatMap((publication) =>
      listBlocked(before, publication)
        .filter((to) => listBlocked(after, publication).includes(to))
        .map((to) => ({
          ...endOf(before, publication),
          label: `${labelOf(publication)} -> ${to}`,
          to,
        })),
    );
}
