import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import org.apache.activemq.command.ActiveMQMapMessage;
import org.apache.activemq.util.ByteSequence;
import org.apache.qpid.jms.JmsConnectionFactory;

/** Sends between each pair of OpenWire, AMQP 1.0 and STOMP. */
final class Conversions {
  static void run() throws Exception {
    Map<String, Session> sessions = new TreeMap<>(Map.of(
        "openwire", Checks.session(Checks.openWire("")),
        "compressed", Checks.session(Checks.openWire("?jms.useCompression=true")),
        "amqp", Checks.session(new JmsConnectionFactory("amqp://" + System.getenv("AMQP")))));
    for (var from : sessions.entrySet()) {
      for (String to : List.of("openwire", "amqp")) {
        String queue = from.getKey() + "-to-" + to;
        assertEquals(Samples.send(from.getValue(), queue), Samples.receive(sessions.get(to), queue));
        requestAndReply(from.getValue(), sessions.get(to), queue + "-requests");
        duplicateId(from.getValue(), sessions.get(to), queue + "-once");
      }
      toStomp(from.getValue(), from.getKey() + "-to-stomp");
      fromStomp(from.getValue(), "stomp-to-" + from.getKey());
    }
    unconvertible(sessions.get("openwire"), sessions.get("amqp"));
    atMostOnce(sessions.get("openwire"));
    System.out.println(Samples.ALL.size() + " bodies from " + sessions.keySet() + " to each protocol; text and bytes from STOMP");
  }

  private static void requestAndReply(Session client, Session server, String queue) throws JMSException {
    Message request = client.createMessage();
    request.setJMSReplyTo(client.createTemporaryQueue());
    client.createProducer(client.createQueue(queue)).send(request);
    Message received = Checks.receive(server.createConsumer(server.createQueue(queue)));
    Message reply = server.createMessage();
    reply.setJMSCorrelationID(received.getJMSMessageID());
    server.createProducer(received.getJMSReplyTo()).send(reply);
    assertEquals(request.getJMSMessageID(), Checks.receive(client.createConsumer(request.getJMSReplyTo())).getJMSCorrelationID());
  }

  private static void duplicateId(Session first, Session second, String queue) throws JMSException {
    for (Session session : List.of(first, second)) {
      Message message = session.createTextMessage("once");
      message.setStringProperty("_AMQ_DUPL_ID", Samples.TEXT);
      session.createProducer(session.createQueue(queue)).send(message);
    }
    second.createProducer(second.createQueue(queue)).send(second.createTextMessage("end"));
    MessageConsumer consumer = first.createConsumer(first.createQueue(queue));
    assertEquals(List.of("once", "end"), List.of(Checks.receiveText(consumer), Checks.receiveText(consumer)));
  }

  private static void toStomp(Session from, String queue) throws JMSException, IOException {
    Samples.send(from, queue);
    try (var stomp = new Stomp()) {
      stomp.send("SUBSCRIBE\nid:1\nselector:i = -3\ndestination:/queue/" + queue, new byte[0]);
      for (Samples.Sample sample : Samples.ALL) {
        Stomp.Frame frame = stomp.receive("MESSAGE");
        var expected = Map.of("type", sample.type().name(), "correlation-id", Samples.TEXT, "i", "-3", "reply-to", "/topic/replies");
        expected.forEach((name, value) -> assertEquals(name, value, frame.headers().get(name)));
        String text = new String(frame.body(), UTF_8);
        switch (sample.type()) {
          case PLAIN, TEXT -> assertTrue(queue, Objects.toString(sample.body(), "").equals(text));
          case BYTES -> assertArrayEquals((byte[]) sample.body(), frame.body());
          case OBJECT -> assertEquals(sample.body() != null, text.contains("saddle"));
          case MAP, STREAM -> assertEquals(((Object[]) sample.body()).length > 0, text.contains("saddle"));
        }
      }
    }
  }

  private static void fromStomp(Session to, String queue) throws JMSException, IOException {
    try (var stomp = new Stomp(); MessageConsumer consumer = to.createConsumer(to.createQueue(queue))) {
      String head = "SEND\nreply-to:/topic/replies\nnote:" + Samples.TEXT + "\ndestination:/queue/" + queue;
      for (Samples.Sample sample : Samples.ALL) {
        if (sample.body() instanceof byte[] bytes) {
          stomp.send(head + "\ncontent-length:" + bytes.length, bytes);
        } else if (sample.type() == Samples.Type.TEXT && sample.body() instanceof String text) {
          stomp.send(head, text.getBytes(UTF_8));
        } else {
          continue;
        }
        Message message = Checks.receive(consumer);
        assertTrue(queue, Objects.deepEquals(sample.body(), Samples.read(message).body()));
        assertEquals(Samples.TEXT, message.getStringProperty("note"));
        assertEquals("replies", ((Topic) message.getJMSReplyTo()).getTopicName());
      }
    }
  }

  /** The consumer gets the next message, and the dead letter is intact for its own protocol. */
  private static void unconvertible(Session openWire, Session amqp) throws JMSException {
    for (int size : List.of(10, 2 << 20)) {
      var letter = (ActiveMQMapMessage) deadLetter(openWire, damaged(size), amqp, "damaged-" + size);
      assertEquals(size, letter.getContent().getLength());
      assertTrue(letter.getStringProperty("dlqDeliveryFailureCause").contains("zlib"));

      Message overlong = amqp.createTextMessage("x".repeat(size));
      overlong.setJMSType("t".repeat(70_000));
      assertEquals(overlong.getJMSType(), deadLetter(amqp, overlong, openWire, "overlong-" + size).getJMSType());
    }
  }

  /** A pre-settled message is removed only if it could be converted. */
  private static void atMostOnce(Session openWire) throws JMSException {
    var factory = new JmsConnectionFactory("amqp://" + System.getenv("AMQP") + "?jms.presettlePolicy.presettleConsumers=true");
    try (Session amqp = Checks.session(factory)) {
      deadLetter(openWire, damaged(10), amqp, "settled");
    }
    Queue queue = openWire.createQueue("settled");
    openWire.createProducer(queue).send(openWire.createTextMessage("end"));
    assertEquals("end", Checks.receiveText(openWire.createConsumer(queue)));
  }

  private static Message damaged(int size) {
    var message = new ActiveMQMapMessage();
    message.setCompressed(true);
    message.setContent(new ByteSequence(Samples.bytes(size)));
    return message;
  }

  private static Message deadLetter(Session from, Message message, Session to, String queue) throws JMSException {
    MessageProducer producer = from.createProducer(from.createQueue(queue));
    producer.send(message);
    producer.send(from.createTextMessage("next"));
    assertEquals("next", Checks.receiveText(to.createConsumer(to.createQueue(queue))));
    String selector = "JMSMessageID = '" + message.getJMSMessageID() + "'";
    return Checks.receive(from.createConsumer(from.createQueue("DLQ"), selector));
  }
}
