/** Turns the result of a failed membership check into the close reason that the user sees. */
import { formatPeerName } from '../../lib/core/peer-name.ts';
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.ts';
import type { MembershipRejection } from '../members/membership-exchange.ts';
import { type CloseReason, createLocalCloseReason } from './close-reasons.ts';
import type { PeerHandshakeInfo } from './connection.ts';

export function closeReasonForRejection(
  { name, nickname }: Pick<PeerHandshakeInfo, 'name' | 'nickname'>,
  rejection: MembershipRejection,
): CloseReason {
  const peer = `${truncateForErrorMessage(nickname)} (${formatPeerName(name)})`;
  return createLocalCloseReason(...describeRejection(peer, rejection));
}

function describeRejection(
  peer: string,
  { reason, isFromRemotePeer }: MembershipRejection,
): [code: string, text: string] {
  switch (reason) {
    case 'silent':
      return ['members-timeout', `timed out waiting for ${peer} to complete the membership check`];
    case 'unsupported':
      return [
        'certificate-unsupported',
        isFromRemotePeer
          ? `${peer} cannot enforce a restriction in its own or this host's certificate; upgrade Weave Net on that host`
          : `this host cannot enforce a restriction in its own certificate or that of ${peer}; upgrade Weave Net on this host`,
      ];
    case 'other-ca':
      return [
        'other-ca',
        `${peer} and this host use different network passwords; one of them must join again`,
      ];
    case 'removed':
      return isFromRemotePeer
        ? ['removed', `${peer} says that this host was removed from the network`]
        : ['peer-removed', `${peer} was removed from the network`];
    case 'retired-ca':
      return isFromRemotePeer
        ? [
            'new-password',
            `${peer} says that the network password has changed; this host must join again`,
          ]
        : [
            'missed-password',
            `${peer} uses an old network password and is not a member; it must join again`,
          ];
    case 'no-certificate':
      return isFromRemotePeer
        ? [
            'no-certificate',
            `${peer} refused this host, which has no certificate and must join again`,
          ]
        : ['peer-uncertified', `${peer} has no certificate for this network; it must join again`];
    case 'name-held':
      return isFromRemotePeer
        ? [
            'name-held',
            `${peer} refused this host because this host's peer name is registered to a different host key`,
          ]
        : [
            'peer-name-held',
            `${peer} was refused because its peer name is registered to a different host key`,
          ];
  }
}
