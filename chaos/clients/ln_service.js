// An application with ln-service, from npm: makes, holds, settles, cancels and follows invoices, and loses its replica meanwhile.

const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { createHash, randomBytes } = require("node:crypto");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const lnService = require("ln-service");

const { replicas, lnd: nodes, sending } = JSON.parse(process.env.CLUSTER);
const hashOf = (preimage) => createHash("sha256").update(preimage).digest("hex");
const step = (text) => console.log(`  ${text}`);

/** As an application connects to an LND node. */
const connect = ({ grpc, tls_cert, lnd_macaroons }, kind = "admin") =>
  lnService.authenticatedLndGrpc({
    cert: readFileSync(tls_cert, "base64"),
    macaroon: readFileSync(lnd_macaroons[kind], "base64"),
    // Node.js refuses an IP address as a TLS server name.
    socket: grpc.replace("127.0.0.1", "localhost"),
  }).lnd;

/** Somebody pays: resolves to whether the payment succeeded. */
async function pay(invoice, parts = 1) {
  const lnds = nodes.flatMap(({ control }) => ["--lnd", control]);
  const payer = spawn(process.env.DEMO, ["pay", ...lnds, "--parts", parts, invoice], { stdio: ["ignore", "ignore", "inherit"] });
  const [code] = await once(payer, "exit");
  return code === 0;
}

/** Whatever an emitter tells, to be asked for one by one. */
class Told {
  constructor(emitter, event) {
    this.emitter = emitter;
    this.waiting = [];
    this.come = [];
    emitter.on(event, (value) => (this.waiting.length ? this.waiting.shift()(value) : this.come.push(value)));
  }

  next() {
    return this.come.length ? this.come.shift() : new Promise((resolve) => this.waiting.push(resolve));
  }
}

async function looksAround(lnd) {
  step("getWalletInfo, getChannelBalance");
  const info = await lnService.getWalletInfo({ lnd });
  assert.match(info.public_key, /^0[23][0-9a-f]{64}$/);
  assert.ok(info.is_synced_to_chain && info.active_channels_count > 0, JSON.stringify(info));
  const balance = await lnService.getChannelBalance({ lnd });
  assert.ok(balance.inbound > 0, "something can be received");
}

async function isPaid(lnd) {
  step("createInvoice, decodePaymentRequest, getInvoice, getInvoices");
  const made = await lnService.createInvoice({ lnd, description: "tea", mtokens: "2500500" });
  const { destination, id, mtokens, description } = await lnService.decodePaymentRequest({ lnd, request: made.request });
  const { public_key } = await lnService.getWalletInfo({ lnd });
  assert.deepEqual([destination, id, mtokens, description], [public_key, made.id, "2500500", "tea"]);
  assert.equal((await lnService.getInvoice({ lnd, id: made.id })).is_confirmed, false);
  const changes = new Told(lnService.subscribeToInvoice({ lnd, id: made.id }), "invoice_updated");
  assert.ok(await pay(made.request, 2));
  while (!(await changes.next()).is_confirmed);
  const { invoices } = await lnService.getInvoices({ lnd });
  const paid = invoices.find((invoice) => invoice.id === made.id);
  assert.deepEqual([paid.received_mtokens, paid.payments.length], ["2500500", 2]);

  step("payViaPaymentRequest and getPayment report a definite failure");
  const isNoRoute = ([, reason]) => reason === "PaymentPathfindingFailedToFindPossibleRoute";
  await assert.rejects(lnService.payViaPaymentRequest({ lnd, request: made.request }), isNoRoute);
  assert.ok((await lnService.getPayment({ lnd, id })).is_failed);
  assert.equal(hashOf(Buffer.from(paid.secret, "hex")), paid.id);
}

async function paysByDetails(lnd) {
  step("payViaPaymentDetails, getPayment, getPayments");
  const { destination, id, mtokens, payment, features, cltv_delta, routes } = await lnService.decodePaymentRequest({ lnd, request: sending.invoice });
  const details = { lnd, destination, id, mtokens, payment, features, cltv_delta, routes, max_fee: 5 };
  assert.equal(hashOf(Buffer.from((await lnService.payViaPaymentDetails(details)).secret, "hex")), id);
  assert.equal((await lnService.getPayment({ lnd, id })).payment.destination, destination);
  assert.ok((await lnService.getPayments({ lnd })).payments.find((one) => one.id === id).is_confirmed);
  await assert.rejects(lnService.payViaPaymentDetails(details), ([, , { err }]) => err.details === "invoice is already paid");
}

async function holds(lnd) {
  for (const end of ["settleHodlInvoice", "cancelHodlInvoice"]) {
    step(`createHodlInvoice, subscribeToInvoice, ${end}`);
    const preimage = randomBytes(32);
    const id = hashOf(preimage);
    const { request } = await lnService.createHodlInvoice({ lnd, id, tokens: 1000 });
    const changes = new Told(lnService.subscribeToInvoice({ lnd, id }), "invoice_updated");
    const paying = pay(request);
    let invoice = await changes.next();
    while (!invoice.is_held) invoice = await changes.next();
    assert.equal(invoice.received_mtokens, "1000000");
    await lnService[end]({ lnd, id, secret: preimage.toString("hex") });
    const settles = end === "settleHodlInvoice";
    assert.equal(await paying, settles);
    while (!(settles ? invoice.is_confirmed : invoice.is_canceled)) invoice = await changes.next();
  }
}

/** Follows all invoices; keeps its place itself, so that it can go on anywhere. */
class Books {
  constructor({ added, confirmed }) {
    Object.assign(this, { added, confirmed, entries: [] });
  }

  follow(lnd) {
    const place = { added_after: this.added, confirmed_after: this.confirmed };
    const stream = lnService.subscribeToInvoices({ lnd, ...place });
    const told = new Told(stream, "invoice_updated");
    return {
      lost: once(stream, "error").then(() => stream.removeAllListeners()),
      until: async (count) => {
        while (this.entries.length < count) this.note(await told.next());
      },
    };
  }

  note({ id, index, is_confirmed, confirmed_index }) {
    this.entries.push(`${is_confirmed ? "paid" : "added"} ${id}`);
    if (is_confirmed) this.confirmed = Math.max(this.confirmed, confirmed_index);
    else this.added = Math.max(this.added, index);
  }
}

async function losesItsReplica([first, second]) {
  step("subscribeToInvoices, while the replica is killed and another one takes its place");
  const { invoices } = await lnService.getInvoices({ lnd: first });
  const last = (name) => Math.max(...invoices.map((invoice) => invoice[name] ?? 0));
  const books = new Books({ added: last("index"), confirmed: last("confirmed_index") });
  const make = (lnd) => lnService.createInvoice({ lnd, tokens: 21 });

  const before = books.follow(first);
  const [a, b] = [await make(first), await make(second)];
  assert.ok(await pay(a.request));
  await before.until(3);
  process.kill(replicas[0].pid, "SIGKILL");
  await before.lost;
  // Nobody listens.
  const c = await retried(() => make(second));
  assert.ok(await pay(b.request));

  const after = books.follow(second);
  await after.until(5);
  const d = await make(second);
  assert.ok((await pay(c.request)) && (await pay(d.request)));
  await after.until(8);
  // What came while nobody listened is told by kind, not by time.
  const expected = [a, b].map(({ id }) => `added ${id}`).concat(`paid ${a.id}`, `added ${c.id}`, `paid ${b.id}`);
  expected.push(`added ${d.id}`, `paid ${c.id}`, `paid ${d.id}`);
  assert.deepEqual(books.entries, expected);
}

/** Until the cluster has another leader, calls may answer that nothing happened. */
async function retried(call) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await call();
    } catch (error) {
      if (attempt === 20) throw error;
      await new Promise((resolve) => setTimeout(resolve, 250));
    }
  }
}

// Should nothing be left to wait for before the end, that is a failure.
process.exitCode = 1;

async function main() {
  const lnds = replicas.map((replica) => connect(replica));
  await looksAround(lnds[0]);
  await isPaid(lnds[0]);
  await paysByDetails(connect(replicas[0], "spending"));
  await holds(lnds[0]);
  await losesItsReplica(lnds);
}

main().then(
  () => process.exit(0), // open connections would keep it alive
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
