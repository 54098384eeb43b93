import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNull;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import jakarta.jms.CompletionListener;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.DeliveryMode;
import jakarta.jms.IllegalStateRuntimeException;
import jakarta.jms.InvalidClientIDRuntimeException;
import jakarta.jms.InvalidDestinationRuntimeException;
import jakarta.jms.InvalidSelectorRuntimeException;
import jakarta.jms.JMSConsumer;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.Message;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.StreamMessage;
import jakarta.jms.Topic;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import org.apache.activemq.artemis.api.core.ActiveMQNotConnectedException;
import org.apache.activemq.artemis.core.transaction.impl.XidImpl;
import org.apache.activemq.artemis.jms.client.ActiveMQConnection;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;
import org.apache.qpid.jms.JmsConnectionFactory;

/** Jakarta Messaging through the Artemis client. The queue "full" must have a limit of ten messages. */
final class CoreJms {
  private static final int WAIT = Integer.getInteger("wait", Checks.TIMEOUT_MS);

  private interface Case {
    void run(JMSContext context, Queue queue) throws Exception;
  }

  static void run() {
    Map<String, Case> cases = Map.ofEntries(Map.entry("bodies", CoreJms::bodies), Map.entry("headers", CoreJms::headers),
      Map.entry("rollback", CoreJms::rollback), Map.entry("recover", CoreJms::recover), Map.entry("durable", CoreJms::durable),
      Map.entry("shared", CoreJms::shared), Map.entry("temporary", CoreJms::temporary), Map.entry("times", CoreJms::times),
      Map.entry("windows", CoreJms::windows), Map.entry("full", CoreJms::full), Map.entry("reconnect", CoreJms::reconnect),
      Map.entry("streams", CoreJms::streams), Map.entry("branches", CoreJms::branches));
    List<String> failed = new ArrayList<>();
    cases.forEach((name, check) -> {
      try (JMSContext context = core("").createContext()) {
        check.run(context, context.createQueue(name));
      } catch (Exception | AssertionError failure) {
        failure.printStackTrace();
        failed.add(name);
      }
    });
    assertEquals(List.of(), failed);
    System.out.println(cases.size() + " groups of cases");
  }

  private static ActiveMQConnectionFactory core(String options) {
    return new ActiveMQConnectionFactory(Checks.OPENWIRE + "?callTimeout=" + WAIT + options);
  }

  private static void fill(JMSContext context, Queue queue, String... texts) {
    List.of(texts).forEach(text -> context.createProducer().send(queue, text));
  }

  private static String counted(Message message) throws JMSException {
    return message.getBody(String.class) + message.getIntProperty("JMSXDeliveryCount");
  }

  /** Each expected value is a text followed by its delivery count. */
  private static void expect(JMSConsumer consumer, String... expected) throws JMSException {
    for (String one : expected) {
      assertEquals(one, counted(consumer.receive(WAIT)));
    }
  }

  private static byte[] noise(int size) {
    byte[] bytes = new byte[size];
    new Random(size).nextBytes(bytes);
    return bytes;
  }

  private static void bodies(JMSContext context, Queue queue) throws JMSException {
    ConnectionFactory amqp = new JmsConnectionFactory("amqp://" + System.getenv("AMQP"));
    for (var other : List.<ConnectionFactory>of(core("&compressLargeMessage=true&consumerWindowSize=0"), amqp, Checks.openWire(""))) {
      for (int size : new int[] {3, 150_000, 1_200_000}) {
        transfer(Checks.session(core("")), Checks.session(other), size);
        transfer(Checks.session(other), Checks.session(core("")), size);
      }
    }
    String unpaired = "a" + Character.MIN_SURROGATE;
    context.createProducer().send(queue, unpaired).send(queue, (String) null).send(queue, context.createMessage());
    JMSConsumer consumer = context.createConsumer(queue);
    assertEquals(unpaired, consumer.receiveBody(String.class, WAIT));
    assertNull(consumer.receive(WAIT).getBody(String.class));
    assertEquals(context.createMessage().getClass(), consumer.receive(WAIT).getClass());
  }

  private static void transfer(Session from, Session to, int size) throws JMSException {
    String text = "é€😀x".repeat(size / 10 + 1);
    var bytes = from.createBytesMessage();
    bytes.writeBytes(noise(size));
    var map = from.createMapMessage();
    map.setString("text", text);
    map.setChar("char", 'é');
    var stream = from.createStreamMessage();
    stream.writeString(text);
    stream.writeLong(7);
    try (var producer = from.createProducer(from.createQueue("mixed")); var consumer = to.createConsumer(to.createQueue("mixed"))) {
      for (var message : List.of(from.createTextMessage(text), bytes, map, from.createObjectMessage(text), stream)) {
        producer.send(message);
      }
      assertTrue(text.equals(consumer.receive(WAIT).getBody(String.class)));
      assertArrayEquals(noise(size), consumer.receive(WAIT).getBody(byte[].class));
      var entries = (jakarta.jms.MapMessage) consumer.receive(WAIT);
      assertTrue(text.equals(entries.getString("text")) && entries.getChar("char") == 'é');
      assertTrue(text.equals(((jakarta.jms.ObjectMessage) consumer.receive(WAIT)).getObject()));
      var items = (StreamMessage) consumer.receive(WAIT);
      assertTrue(text.equals(items.readString()) && items.readLong() == 7);
    }
  }

  private static void headers(JMSContext context, Queue queue) throws JMSException {
    Message sent = context.createMessage();
    fill(context, queue, "other");
    context.createProducer().setJMSType("t").setJMSCorrelationID("c").setJMSReplyTo(context.createTopic("r")).setPriority(7)
      .setProperty("JMSXGroupID", "g").setProperty("n", (short) 5).setTimeToLive(3_600_000).send(queue, sent);
    assertEquals(2, Collections.list(context.createBrowser(queue).getEnumeration()).size());
    Message got = context.createConsumer(queue, "JMSDeliveryMode='PERSISTENT' AND JMSPriority=7 AND JMSType='t' AND n=5"
      + " AND JMSXGroupID='g' AND JMSCorrelationID='c' AND JMSMessageID='" + sent.getJMSMessageID() + "'").receive(WAIT);
    assertEquals(List.of(sent.getJMSMessageID(), sent.getJMSTimestamp(), sent.getJMSExpiration(), queue, sent.getJMSReplyTo(), (short) 5),
      List.of(got.getJMSMessageID(), got.getJMSTimestamp(), got.getJMSExpiration(), got.getJMSDestination(), got.getJMSReplyTo(),
        got.getObjectProperty("n")));
    assertEquals(3, Collections.list(got.getPropertyNames()).size());
    assertThrows(InvalidSelectorRuntimeException.class, () -> context.createConsumer(queue, "a = ="));
    expect(context.createConsumer(context.createQueue("headers::headers")), "other1");
  }

  private static void rollback(JMSContext context, Queue queue) throws JMSException {
    try (JMSContext transacted = context.createContext(JMSContext.SESSION_TRANSACTED)) {
      fill(context, queue, "a", "b", "c");
      JMSConsumer consumer = transacted.createConsumer(queue);
      expect(consumer, "a1", "b1");
      fill(transacted, queue, "never");
      transacted.rollback();
      expect(consumer, "a2");
      consumer.close();
      fill(transacted, queue, "d");
      transacted.commit();
      expect(transacted.createConsumer(queue), "b2");
    }
    expect(context.createConsumer(queue), "b3", "c1", "d1");
  }

  private static void recover(JMSContext context, Queue queue) throws Exception {
    fill(context, queue, "a", "b");
    try (JMSContext client = context.createContext(JMSContext.CLIENT_ACKNOWLEDGE)) {
      JMSConsumer consumer = client.createConsumer(queue);
      expect(consumer, "a1");
      client.recover();
      expect(consumer, "a2");
      client.acknowledge();
    }
    var seen = new LinkedBlockingQueue<Message>();
    var failures = new AtomicInteger();
    context.createConsumer(queue).setMessageListener(message -> {
      seen.add(message);
      if (failures.getAndIncrement() == 0) {
        throw new IllegalStateException("asks for a redelivery");
      }
    });
    assertEquals("b1b2", counted(seen.poll(WAIT, TimeUnit.MILLISECONDS)) + counted(seen.poll(WAIT, TimeUnit.MILLISECONDS)));
  }

  private static void durable(JMSContext context, Queue queue) throws JMSException {
    Topic pattern = context.createTopic("prices.#");
    Topic topic = context.createTopic("prices.tea");
    try (JMSContext own = core("").createContext(); JMSContext rival = core("").createContext()) {
      own.setClientID("shop.1");
      assertThrows(InvalidClientIDRuntimeException.class, () -> rival.setClientID("shop.1"));
      own.createDurableConsumer(pattern, "s.1", " JMSPriority>3", true).close();
      own.createProducer().send(topic, "local");
      context.createProducer().send(topic, "kept").send(topic, "replaced");
      try (JMSConsumer consumer = own.createDurableConsumer(pattern, "s.1", " JMSPriority>3", true)) {
        Message kept = consumer.receive(WAIT);
        assertEquals(List.of("kept1", topic), List.of(counted(kept), kept.getJMSDestination()));
        assertThrows(IllegalStateRuntimeException.class, () -> own.createDurableConsumer(pattern, "s.1"));
        assertThrows(IllegalStateRuntimeException.class, () -> own.unsubscribe("s.1"));
      }
      try (JMSConsumer consumer = own.createDurableConsumer(topic, "s.1")) {
        assertNull(consumer.receiveNoWait());
      }
      own.unsubscribe("s.1");
      assertThrows(InvalidDestinationRuntimeException.class, () -> own.unsubscribe("s.1"));
    }
  }

  private static void shared(JMSContext context, Queue queue) throws JMSException {
    Topic topic = context.createTopic("news");
    fill(context, queue, "kept");
    assertThrows(InvalidDestinationRuntimeException.class, () -> context.unsubscribe(queue.getQueueName()));
    expect(context.createConsumer(queue), "kept1");
    try (JMSContext one = core("&consumerWindowSize=0").createContext(); JMSContext two = core("&consumerWindowSize=0").createContext()) {
      var first = List.of(one.createSharedConsumer(topic, "s"), one.createSharedDurableConsumer(topic, "s"));
      var second = List.of(two.createSharedConsumer(topic, "s"), two.createSharedDurableConsumer(topic, "s"));
      assertThrows(JMSRuntimeException.class, () -> context.createSharedConsumer(topic, "s", "a = 1"));
      assertThrows(JMSRuntimeException.class, () -> context.unsubscribe("s"));
      context.createProducer().send(topic, "a").send(topic, "b").send(topic, "c");
      for (int index = 0; index < 2; index++) {
        expect(first.get(index), "a1");
        expect(second.get(index), "b1");
      }
    }
    assertNull(context.createSharedConsumer(topic, "s").receiveNoWait());
    expect(context.createConsumer(context.createQueue("news::s")), "c1");
  }

  private static void temporary(JMSContext context, Queue queue) throws JMSException {
    var replies = context.createTemporaryQueue();
    var events = context.createTemporaryTopic();
    for (var other : List.<ConnectionFactory>of(core(""), new JmsConnectionFactory("amqp://" + System.getenv("AMQP")))) {
      for (var target : List.of(replies, events)) {
        try (JMSContext server = other.createContext(); JMSConsumer consumer = context.createConsumer(target)) {
          context.createProducer().setJMSReplyTo(target).send(queue, "request");
          var request = server.createConsumer(server.createQueue("temporary")).receive(WAIT);
          assertEquals(other instanceof ActiveMQConnectionFactory && target == replies, target.equals(request.getJMSReplyTo()));
          server.createProducer().send(request.getJMSReplyTo(), "reply");
          expect(consumer, "reply1");
          assertThrows(JMSException.class, target == replies ? replies::delete : events::delete);
        }
      }
    }
    events.delete();
    replies.delete();
    assertThrows(InvalidDestinationRuntimeException.class, () -> fill(context, replies, "late"));
  }

  private static void times(JMSContext context, Queue queue) throws JMSException {
    Message sent = context.createTextMessage("delayed");
    context.createProducer().setTimeToLive(1).setDeliveryDelay(50).send(queue, "expired");
    context.createProducer().setTimeToLive(0).setDeliveryDelay(300).send(queue, sent);
    Message got = context.createConsumer(queue).receive(WAIT);
    assertEquals(List.of("delayed1", sent.getJMSDeliveryTime()), List.of(counted(got), got.getJMSDeliveryTime()));
    assertTrue(System.currentTimeMillis() >= sent.getJMSTimestamp() + 250);
    assertEquals("times", context.createConsumer(context.createQueue("Expiry")).receive(WAIT).getStringProperty("_AMQ_ORIG_QUEUE"));
  }

  private static void windows(JMSContext context, Queue queue) throws Exception {
    var results = new LinkedBlockingQueue<Object>();
    try (JMSContext small = core("&confirmationWindowSize=4000&producerWindowSize=1000&consumerWindowSize=1000").createContext()) {
      var producer = small.createProducer().setAsync(new CompletionListener() {
        @Override
        public void onCompletion(Message message) {
          results.add(message);
        }

        @Override
        public void onException(Message message, Exception failure) {
          results.add(failure);
        }
      });
      for (int number = 0; number < 500; number++) {
        producer.send(queue, "m" + number);
      }
      assertEquals(500, Collections.list(small.createBrowser(queue).getEnumeration()).size());
      JMSConsumer consumer = small.createConsumer(queue);
      for (int number = 0; number < 500; number++) {
        assertEquals("m" + number, ((Message) results.poll(WAIT, TimeUnit.MILLISECONDS)).getBody(String.class));
        assertEquals("m" + number, consumer.receiveBodyNoWait(String.class));
      }
      assertNull(consumer.receiveNoWait());
    }
  }

  private static void full(JMSContext context, Queue queue) throws Exception {
    var producer = context.createContext(JMSContext.AUTO_ACKNOWLEDGE).createProducer();
    var sending = CompletableFuture.runAsync(() -> {
      for (int number = 0; number < 60; number++) {
        producer.setDeliveryMode(DeliveryMode.PERSISTENT).send(queue, noise(10_000 + number));
      }
    });
    JMSConsumer beside = context.createConsumer(context.createQueue("beside"));
    for (int number = 0; number < 200; number++) {
      fill(context, context.createQueue("beside"), "x");
      expect(beside, "x1");
    }
    assertFalse(sending.isDone());
    JMSConsumer consumer = context.createConsumer(queue);
    for (int number = 0; number < 60; number++) {
      assertEquals(10_000 + number, consumer.receiveBody(byte[].class, WAIT).length);
    }
    sending.get(WAIT, TimeUnit.MILLISECONDS);
  }

  /** The client acknowledges these messages before it has read them. */
  private static void streams(JMSContext context, Queue queue) throws JMSException {
    byte[] body = noise(5_000_000);
    context.createProducer().send(queue, body).send(queue, body).send(queue, "end");
    try (JMSContext transacted = context.createContext(JMSContext.SESSION_TRANSACTED)) {
      JMSConsumer consumer = transacted.createConsumer(queue);
      consumer.receive(WAIT);
      transacted.rollback();
      Message again = consumer.receive(WAIT);
      transacted.commit();
      assertArrayEquals(body, again.getBody(byte[].class));
    }
    JMSConsumer consumer = context.createConsumer(queue);
    assertArrayEquals(body, consumer.receiveBody(byte[].class, WAIT));
    expect(consumer, "end1");
  }

  private static void cut(Object connection) {
    ((ActiveMQConnection) connection).getSessionFactory().getConnection().fail(new ActiveMQNotConnectedException());
  }

  private static void reconnect(JMSContext context, Queue queue) throws JMSException {
    try (var connection = core("&reconnectAttempts=-1&retryInterval=10").createConnection()) {
      connection.start();
      Session session = connection.createSession(Session.SESSION_TRANSACTED);
      var consumer = session.createConsumer(queue);
      var replies = session.createTemporaryQueue();
      var temporary = session.createConsumer(replies);
      fill(context, queue, "a", "b");
      assertEquals("a1", counted(consumer.receive(WAIT)));
      for (int cuts = 0; cuts < 12; cuts++) {
        cut(connection);
      }
      assertThrows(JMSException.class, session::commit);
      assertEquals("ab", consumer.receive(WAIT).getBody(String.class) + consumer.receive(WAIT).getBody(String.class));
      fill(context, replies, "reply");
      assertEquals("reply1", counted(temporary.receive(WAIT)));
      session.commit();
    }
    assertNull(context.createConsumer(queue).receiveNoWait());
  }

  private static void branches(JMSContext context, Queue queue) throws JMSException, XAException {
    try (var connection = core("&reconnectAttempts=-1&retryInterval=10").createXAConnection()) {
      connection.start();
      var session = connection.createXASession();
      XAResource resource = session.getXAResource();
      var consumer = session.createConsumer(queue);
      var first = new XidImpl(new byte[1], 1, new byte[1]);
      var second = new XidImpl(new byte[1], 2, new byte[1]);
      fill(context, queue, "a", "b");
      resource.start(first, XAResource.TMNOFLAGS);
      assertEquals("a1", counted(consumer.receive(WAIT)));
      resource.end(first, XAResource.TMSUCCESS);
      assertEquals(XAException.XAER_DUPID, assertThrows(XAException.class, () -> resource.start(first, 0)).errorCode);
      assertEquals(XAException.XAER_NOTA, assertThrows(XAException.class, () -> resource.commit(second, false)).errorCode);
      resource.prepare(first);
      assertArrayEquals(new Object[] {first}, resource.recover(XAResource.TMSTARTRSCAN));
      resource.rollback(first);
      resource.start(second, XAResource.TMNOFLAGS);
      assertEquals("a2", counted(consumer.receive(WAIT)));
      cut(connection);
      consumer.receive(WAIT);
      session.createProducer(queue).send(session.createTextMessage("never"));
      assertThrows(XAException.class, () -> resource.end(second, XAResource.TMSUCCESS));
    }
    JMSConsumer consumer = context.createConsumer(queue);
    assertEquals("ab", consumer.receiveBody(String.class, WAIT) + consumer.receiveBody(String.class, WAIT));
    assertNull(consumer.receiveNoWait());
  }
}
