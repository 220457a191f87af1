/** The kinds of problems that the mesh finds. */
import { orDeletePod } from '../lib/core/pod-advice.ts';
import { defineWarning } from '../lib/core/problem.ts';

export const FORCE_TCP_INEFFECTIVE = defineWarning('force-tcp-ineffective', {
  meaning: 'A host in `--force-tcp` is unknown, is relayed, or cannot carry traffic over TCP.',
  advice: "compare the option with 'weave status peers' and 'weave status connections'",
});

export const PEER_NAME_CONFLICT = defineWarning('peer-name-conflict', {
  meaning: "Another host has this host's peer name, for example because a disk was cloned.",
  advice: "let the newer host join again with a token from 'weave join-token'",
  adviceOnNode: orDeletePod,
});

export const RECORD_UNREADABLE = defineWarning('record-unreadable', {
  meaning:
    'This version does not understand a rule, a route or a record, which therefore grants nothing.',
  advice: 'upgrade Weave Net on this host',
});
