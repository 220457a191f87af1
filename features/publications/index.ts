/** The entry point of `weave publish`, which leads a server's public ports to another host. */

import { isReportedHere, listNonClients, type PublicationsContext } from './context.ts';
import { describeVerdict, toReport } from './describe-publications.ts';
import { createPublicationRoutes } from './http-routes.ts';
import { registerPublicationMetrics } from './metrics.ts';
import type { Publication } from './publication.ts';
import { PublicationChannel } from './publication-channel.ts';
import { PublicationCommands } from './publication-commands.ts';
import { PublicationList } from './publication-list.ts';
import { PublicationService } from './publication-service.ts';
import { PublicationTester } from './publication-tester.ts';
import { ServerInspector } from './server-inspector.ts';
import { CHECK_INTERVAL_MS, TestScheduler } from './test-scheduler.ts';
import { isFailure, mainFindingOf, type Verdict, verdictOf } from './verdict.ts';
import { VerdictBoard } from './verdict-board.ts';

/**
 * Call this before the mesh starts, so that no frame passes unchecked. Stopping the returned scope
 * leaves the routes and rules in the kernel.
 */
export function startPublications(parent: PublicationsContext) {
  const { authority, config, env, facts, mesh, localPeer } = parent;
  const scope = parent.scope.createChild('publications');
  if (authority === null || config.kubernetes !== null) {
    parent.register({ routes: createPublicationRoutes(null) });
    return scope;
  }
  const context = { ...parent, authority, scope };
  const list = new PublicationList(context);
  facts.publications.provide(() => list.listWithAddresses());
  facts.nonClients.provide(() => listNonClients(context));
  const service = new PublicationService(context, list);
  const inspector = new ServerInspector(context, service);
  const board = new VerdictBoard(context.mesh);
  const channel = new PublicationChannel(context, {
    asServer: (publications, shouldProbe) => inspector.inspect(publications, shouldProbe),
    asTarget: (publications) => scheduler.testNow(publications),
  });
  const tester = new PublicationTester(context, service, channel);
  const scheduler: TestScheduler = new TestScheduler({
    clock: env.clock,
    list: () => service.listIncoming(),
    describeInputs: (publications) => tester.describeInputs(publications),
    test: (publications) => tester.test(publications),
    publish: (verdicts) => board.publish(verdicts),
    forget: (text) => tester.forget(text),
  });
  const isNeeded = () => parent.hasWaitedForPeers() && scheduler.hasWork;
  const check = () => scheduler.check();
  scope.add(
    'tests',
    env.scheduler.everyWhile(isNeeded, CHECK_INTERVAL_MS, 'published ports', check),
  );

  const findVerdict = ({ target, text }: Publication): Verdict =>
    target.host === localPeer || mesh.canReach(target.host)
      ? board.find(target.host, text)
      : verdictOf(parent.hasWaitedForPeers() ? 'target-unreachable' : 'untested');
  env.health.watch(() =>
    list
      .list()
      .filter((each) => isReportedHere(each, context))
      .filter((each) => isFailure(mainFindingOf(findVerdict(each))))
      .map((each) => describeVerdict(each, findVerdict(each), context)),
  );
  context.register({
    routes: createPublicationRoutes(new PublicationCommands(context, list, channel)),
    report: () => {
      const publications = list.list().map((each) => toReport(each, findVerdict(each), context));
      return publications.length === 0 ? {} : { publications };
    },
    registerMetrics: (metrics) =>
      registerPublicationMetrics(metrics, { context, service, list, findVerdict }),
  });
  return scope;
}
