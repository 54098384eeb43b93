import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNotNull;
import static org.junit.Assert.assertNull;

import jakarta.jms.Destination;
import jakarta.jms.JMSConsumer;
import jakarta.jms.JMSContext;
import jakarta.jms.Message;
import jakarta.jms.Queue;
import jakarta.jms.Topic;
import java.util.Map;
import org.apache.activemq.artemis.api.core.ActiveMQException;
import org.apache.activemq.artemis.api.core.QueueConfiguration;
import org.apache.activemq.artemis.api.core.RoutingType;
import org.apache.activemq.artemis.api.core.SimpleString;
import org.apache.activemq.artemis.api.core.client.ClientMessage;
import org.apache.activemq.artemis.api.core.client.ClientSession;
import org.apache.qpid.jms.JmsConnectionFactory;

/** Artemis's ways to name queues, with its own clients and Qpid JMS. The broker must have the settings of broker.xml. */
final class Addresses {
  static final Map<String, Main.Case> CASES = Map.of(
    "anycast", Addresses::anycast, "created", Addresses::created, "subscription", Addresses::subscription,
    "wildcard", Addresses::wildcard, "temporary", Addresses::temporary, "prefixes", Addresses::prefixes,
    "divert", Addresses::divert, "dead letters", Addresses::deadLetters, "last value", Addresses::lastValue,
    "expiry", Addresses::expiry);

  private static JMSContext core() {
    return Main.core("").createContext();
  }

  private static JMSContext amqp() {
    return new JmsConnectionFactory("amqp://" + Main.AMQP).createContext();
  }

  private static ClientSession coreApi() throws Exception {
    ClientSession session = Main.core("").getServerLocator().createSessionFactory().createSession();
    session.start();
    return session;
  }

  /** Sends a text without a routing type. A JMS producer would add a queue to the address. */
  private static void sendToAddress(ClientSession session, String address, String text, int weight) throws ActiveMQException {
    ClientMessage message = session.createMessage(ClientMessage.TEXT_TYPE, true);
    message.getBodyBuffer().writeNullableSimpleString(SimpleString.of(text));
    session.createProducer(address).send(message.putIntProperty("weight", weight));
  }

  private static void expect(JMSConsumer consumer, String... texts) {
    for (String text : texts) {
      assertEquals(text, consumer.receiveBody(String.class, Main.TIMEOUT_MS));
    }
  }

  private static void expectIn(JMSContext context, String queue, String... texts) {
    try (JMSConsumer consumer = context.createConsumer(context.createQueue(queue))) {
      expect(consumer, texts);
    }
  }

  private static void anycast() throws Exception {
    try (ClientSession session = coreApi(); JMSContext core = core(); JMSContext amqp = amqp()) {
      sendToAddress(session, "job", "a", 0);
      amqp.createProducer().send(amqp.createQueue("job"), "b");
      core.createProducer().send(core.createQueue("job::jobs"), "c");
      expectIn(core, "job::jobs", "a", "b", "c");

      sendToAddress(session, "parcel", "letter", 1);
      sendToAddress(session, "parcel", "piano", 200);
      expectIn(core, "parcel::large", "piano");
      expectIn(amqp, "parcel::small", "letter");
    }
  }

  /** A JMS consumer creates the queue on its address. */
  private static void created() throws Exception {
    try (ClientSession session = coreApi(); JMSContext core = core()) {
      JMSConsumer consumer = core.createConsumer(core.createQueue("mail::outbox"));
      sendToAddress(session, "mail", "a", 0);
      expect(consumer, "a");
    }
  }

  private static void subscription() {
    try (JMSContext core = core(); JMSContext amqp = amqp()) {
      core.createProducer().send(core.createTopic("news::first"), "only first");
      core.createProducer().setProperty("kind", "sport").send(core.createTopic("news"), "both");

      try (JMSConsumer consumer = amqp.createConsumer(amqp.createTopic("news::first"), "kind = 'sport'")) {
        expect(consumer, "both");
      }
      try (JMSConsumer consumer = amqp.createConsumer(amqp.createTopic("news::first"))) {
        expect(consumer, "only first");
      }
      expect(core.createConsumer(core.createQueue("news::second"), "kind = 'sport' OR kind IS NULL"), "both");
    }
  }

  private static void wildcard() throws Exception {
    try (JMSContext core = core()) {
      JMSConsumer consumer = core.createConsumer(core.createQueue("orders.*"));
      core.createProducer().send(core.createQueue("orders.eu"), "a");

      Message message = consumer.receive(Main.TIMEOUT_MS);
      assertEquals("orders.eu", ((Queue) message.getJMSDestination()).getQueueName());
      expectIn(core, "orders.eu", "a");
    }
  }

  private static void temporary() throws Exception {
    for (RoutingType routing : new RoutingType[] {RoutingType.ANYCAST, RoutingType.MULTICAST, null}) {
      String name = "replies." + routing;
      try (ClientSession owner = coreApi(); ClientSession service = coreApi()) {
        owner.createQueue(QueueConfiguration.of(name).setRoutingType(routing).setDurable(false).setTemporary(true));
        sendToAddress(service, name, "a", 0);
        assertNotNull(name, owner.createConsumer(name).receive(Main.TIMEOUT_MS));
      }
    }
  }

  /** A client of Artemis 1 works with one that uses no prefixes. */
  private static void prefixes() throws Exception {
    var legacy = Main.core("&enable1xPrefixes=true");
    try (JMSContext old = legacy.createContext(); JMSContext service = legacy.createContext(); JMSContext core = core()) {
      Destination replies = old.createTemporaryQueue();
      old.createProducer().setJMSReplyTo(replies).send(old.createQueue("requests"), "ping");
      Message request = service.createConsumer(service.createQueue("requests")).receive(Main.TIMEOUT_MS);
      service.createProducer().send(request.getJMSReplyTo(), "pong");
      expect(old.createConsumer(replies), "pong");

      core.createProducer().send(core.createQueue("answers"), "a");
      expectIn(old, "answers", "a");
    }

    try (JMSContext old = legacy.createContext(); JMSContext core = core()) {
      old.setClientID("old");
      Topic topic = old.createTopic("rates");
      JMSConsumer consumer = old.createDurableConsumer(topic, "s");
      core.createProducer().send(core.createTopic("rates"), "a");
      expect(consumer, "a");
      consumer.close();

      core.createProducer().send(core.createTopic("rates"), "backlog");
      expect(old.createDurableConsumer(topic, "s"), "backlog");
    }
  }

  private static void divert() {
    try (JMSContext core = core()) {
      JMSConsumer subscriber = core.createConsumer(core.createTopic("events"));
      core.createProducer().send(core.createTopic("events"), "a");
      expect(subscriber, "a");
      expectIn(core, "audit", "a");
    }
  }

  /** The queue "tasks" has the settings of its address. */
  private static void deadLetters() {
    try (JMSContext core = core(); JMSContext worker = Main.core("").createContext(JMSContext.SESSION_TRANSACTED)) {
      core.createProducer().send(core.createQueue("work::tasks"), "a");
      expect(worker.createConsumer(worker.createQueue("work::tasks")), "a");
      worker.rollback();
      expectIn(core, "dead::letters", "a");
    }
  }

  /** The expiry address is multicast. */
  private static void expiry() {
    try (JMSContext core = core()) {
      core.createProducer().send(core.createQueue("quotes"), "a");
      expectIn(core, "late::stale", "a");
    }
  }

  private static void lastValue() {
    try (JMSContext core = core()) {
      Queue queue = core.createQueue("prices");
      core.createProducer().setProperty("_AMQ_LVQ_NAME", "gold").send(queue, "old").send(queue, "new");

      JMSConsumer consumer = core.createConsumer(queue);
      expect(consumer, "new");
      assertNull(consumer.receiveNoWait());
    }
  }
}
