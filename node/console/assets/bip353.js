// The DNS record that gives an offer a name (BIP 353). A test compares it with the output of muxcli.

const LABEL_LENGTH_MAX = 63;
const NAME_LENGTH_MAX = 253;

/**
 * Returns the line of a zone file that publishes an offer under NAME@DOMAIN.
 * @param {string} address
 * @param {string} offer
 */
export function bip353Record(address, offer) {
  const plain = address.trim().replace(/^₿|\.$/g, "");
  const name = plain.replace("@", ".user._bitcoin-payment.");
  const labels = name.split(".");
  if (name === plain || labels.includes(""))
    throw new Error("Write the name as NAME@DOMAIN, such as tips@example.com.");
  if (/[^\w.-]/.test(name)) {
    throw new Error(
      'A name can contain only a-z, 0-9, "-", "_" and "." around its "@". Write other letters in Punycode.',
    );
  }
  if (name.length > NAME_LENGTH_MAX || labels.some((label) => label.length > LABEL_LENGTH_MAX)) {
    throw new Error(
      `The name is too long: DNS allows ${LABEL_LENGTH_MAX} characters between dots, and ${NAME_LENGTH_MAX} for the record's name.`,
    );
  }
  // A TXT record consists of strings of at most 255 bytes.
  return `${name.toLowerCase()}. 3600 IN TXT${`bitcoin:?lno=${offer}`.replace(/.{1,255}/g, ' "$&"')}`;
}
