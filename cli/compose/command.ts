/**
 * `weave compose` records where a Compose project's services run, writes an override file that puts
 * its networks on Weave Net, and prints the command that applies it. It changes no container.
 */

import { formatPlaces, PLACEMENT_ENDPOINT } from '../../lib/api/placement-endpoints.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { toProjectLabel } from '../../lib/core/compose-labels.ts';
import { sh } from '../../lib/core/shell.ts';
import { flag, list, repeatedValue, value } from '../argument-types.ts';
import {
  CliCommandError,
  type CommandContext,
  CommandUsageError,
  defineChangeCommand,
  EXIT_CODES,
  joinLines,
} from '../command-interface.ts';
import { planGatewayChange } from './gateway.ts';
import { arrangeGrants } from './grants.ts';
import { planMove } from './move.ts';
import { chooseNetworks, listHeldNetworks, listIdleNetworks, listUplinks } from './networks.ts';
import {
  describeData,
  describeServices,
  findDataElsewhere,
  listRunningElsewhere,
} from './notes.ts';
import { type Override, repeat, writeOverride } from './override.ts';
import {
  choosePlacement,
  findBuildLosses,
  findSplitContainers,
  findSplitStorage,
  type Placement,
  toPlaces,
} from './placement.ts';
import { type ComposeProject, readGateway, readProject } from './project.ts';

export const compose = defineChangeCommand({
  command: 'compose [PLACE..]',
  describe: 'spread the Compose project in this directory across hosts',
  builder: (yargs) =>
    yargs
      .positional(
        'PLACE',
        list(
          "HOST=SERVICE,SERVICE for every host (default: the network's placement), or a network that must move",
        ),
      )
      .option('f', repeatedValue('FILE: a Compose file, as for docker compose'))
      .option('p', value("NAME: the project's name, as for docker compose"))
      .option('env-file', repeatedValue('FILE: an environment file, as for docker compose'))
      .option('remove', flag("forget the project's placement"))
      .option(
        'force',
        flag('accept a placement that splits a volume, or a network that cannot move'),
      ),
  resultFields: ['networks', 'next'],
  async handler({ context, PLACE: words, f = [], p, 'env-file': envFiles = [], force, remove }) {
    if (remove && words.length > 0) throw new CommandUsageError('--remove takes no placement');
    const report = await context.router.report();
    if (remove) return await forget(p ?? readProject(f, envFiles).name, report, context);
    // Without the plugin, the printed command would stop the project and fail to start it.
    if (!report.plugin)
      throw new CliCommandError("the router's Docker plugin is not running", EXIT_CODES.absent);
    const project = readProject(f, envFiles, p);
    const keys = Object.keys(project.networks);
    const named = words.filter((word) => !word.includes('='));
    if (!named.every((key) => keys.includes(key)))
      throw new CommandUsageError(
        `the project's networks are ${keys.join(', ')}; to place services, write HOST=SERVICE,SERVICE for every host`,
      );
    const given = words.filter((word) => word.includes('='));
    const { placement, needsSigning, notes } = choosePlacement(given, project, report);
    const host = report.nickname;
    const { networks: moved, lines, splitNetworks } = chooseNetworks(project, named, placement);
    const split = placement && {
      places: toPlaces(placement),
      host,
      services: placement.get(host) ?? [],
    };
    if (placement !== null) assertSafe(placement, project, report, splitNetworks, force === true);
    if (moved.length === 0 && split === null)
      throw new CliCommandError(`${joinLines(lines)}No network can move.`);

    const call = async (change: object): Promise<boolean> =>
      (await context.router.call(PLACEMENT_ENDPOINT, { project: project.label, ...change }))
        .changed;
    const sign = split?.places.filter((place) => listHosts(report).includes(place.host));
    const isSigned = needsSigning && (await call({ sign }));
    const everywhere = placement ?? new Map([[host, Object.keys(project.services)]]);
    const grantLines = await arrangeGrants(project, moved, everywhere, report, context);
    const running =
      placement === null ? [] : await listRunningElsewhere(placement, project, context);
    const waiting =
      placement === null || force ? [] : findDataElsewhere(placement, project, host, running);
    if (waiting.length > 0)
      throw new CliCommandError(
        `${isSigned ? 'the network has the new placement, but ' : ''}this host must wait.\n${joinLines([...grantLines, ...waiting])}Then run 'weave compose' here again. If that host is gone for good, add --force.`,
      );

    const held = new Map(
      split === null
        ? []
        : [
            ...listHeldNetworks(project, moved),
            ...listIdleNetworks(project, moved, split.services),
          ],
    );
    const uplinks = listUplinks(project, moved).filter(
      ({ service }) => split?.services.includes(service) ?? true,
    );
    const override: Override = { moved, held, uplinks, split };
    // Fail before anything is applied.
    planGatewayChange(project, override, readGateway());
    const isApplied =
      split !== null &&
      (await call({
        apply: {
          places: split.places,
          services: split.services,
          heldNetworks: [...held.values()],
          otherNetworks: [
            ...keys.flatMap((key) => (moved.includes(key) ? [] : project.networks[key]?.name)),
            ...uplinks.map(({ name }) => name),
          ],
          paths: project.paths,
        },
      }));
    const { changed, options, note } = writeOverride(project, override);
    const run = {
      compose: ['docker', 'compose', ...options],
      weave: [
        ...['weave', 'compose', ...project.invocation.options, ...repeat('-f', f)],
        ...(force ? ['--force'] : []),
        ...(needsSigning ? [] : given),
      ],
    };
    // The router may have changed the gateway, when it created a network with IPv6.
    const gateway = planGatewayChange(project, override, readGateway());
    const next = [...gateway.commands, planMove(project, override, run)]
      .filter(Boolean)
      .join(' && ');
    if (placement !== null) lines.push(...describeData(project, placement, host, running));
    lines.push(
      ...describeServices(project, moved, split),
      note,
      ...notes,
      ...grantLines,
      ...gateway.notes,
    );
    if (next !== '')
      lines.push(
        project.containers.length > 0
          ? 'Next, run this, which recreates the services that need it:'
          : 'Next, run this:',
        `  ${next}`,
      );
    if (split === null)
      lines.push(
        "Every service runs here. To spread them, run 'weave compose HOST=SERVICE,SERVICE HOST=…' instead.",
      );
    else {
      const others = report.members ? [] : formatPlaces(split.places);
      lines.push(
        sh`Then '${run.compose}' manages only this host's services. Each of the project's other hosts needs '${['weave', 'compose', ...project.invocation.options, ...repeat('-f', f), ...others]}'.`,
      );
    }
    return {
      changed: changed || isSigned || isApplied,
      text: joinLines(lines),
      fields: { networks: moved, next },
    };
  },
});

const listHosts = ({ members, peers }: RouterStatusReport): string[] =>
  (members?.hosts ?? peers).map(({ nickname }) => nickname);

/** @throws {CliCommandError} If the placement would break the project. */
function assertSafe(
  placement: Placement,
  project: ComposeProject,
  report: RouterStatusReport,
  splitNetworks: readonly string[],
  isForced: boolean,
): void {
  const impossible = findSplitContainers(placement, project);
  const harmful = [
    ...[...placement.keys()].flatMap((each) =>
      listHosts(report).includes(each) ? [] : `${each} is not a host of this network.`,
    ),
    ...findSplitStorage(placement, project),
    ...findBuildLosses(placement.get(report.nickname) ?? [], project),
    ...splitNetworks,
  ];
  if (impossible.length > 0 || (harmful.length > 0 && !isForced))
    throw new CliCommandError(
      `this placement would break the project.\n${joinLines([...impossible, ...harmful])}Nothing was written. Change the placement${impossible.length > 0 ? '' : ', or add --force if you accept that'}.`,
    );
}

async function forget(name: string, report: RouterStatusReport, { router }: CommandContext) {
  const project = toProjectLabel(name);
  const known = report.placements?.find((each) => each.project === project);
  if (known === undefined)
    throw new CliCommandError(sh`the project ${name} has no placement`, EXIT_CODES.absent);
  const isNamed = known.places.some(({ host }) => host === report.nickname);
  if (known.isSigned && !isNamed && report.members?.role !== 'admin') {
    const { changed } = await router.call(PLACEMENT_ENDPOINT, { project, apply: null });
    const text = sh`This host has forgotten its copy of ${name}. Only an admin can remove the network's placement.`;
    return { changed, text: joinLines([text]), fields: { networks: [], next: '' } };
  }
  const sign = known.isSigned ? [] : undefined;
  await router.call(PLACEMENT_ENDPOINT, { project, sign, apply: null });
  const text = joinLines([
    sh`The project ${name} is no longer placed. Its networks and its override stay until you remove them.`,
    sh`Run 'weave compose --remove -p ${name}' on its other hosts too.`,
  ]);
  return { changed: true, text, fields: { networks: [], next: '' } };
}
