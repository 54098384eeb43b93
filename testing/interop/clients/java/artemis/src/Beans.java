import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNull;

import jakarta.jms.Destination;
import jakarta.jms.JMSConsumer;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.Queue;
import jakarta.jms.Topic;
import jakarta.jms.XAJMSContext;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.apache.activemq.artemis.jms.client.ActiveMQDestination;
import org.apache.activemq.artemis.ra.inflow.ActiveMQActivationSpec;

/** Message-driven beans on Artemis's resource adapter with its defaults, which are 15 sessions on as many connections. */
final class Beans {
  static final Map<String, Main.Case> CASES = Map.of(
    "queue", () -> queue(true), "queue without XA", () -> queue(false),
    "topic", () -> topic(true), "topic without XA", () -> topic(false),
    "durable", Beans::durable, "outbound", Beans::outbound, "recovery", Beans::recovery, "poison", Beans::poison);

  private static final int COUNT = 30;
  private static final Container.Bean ACCEPT = (message, transaction) -> Container.Ending.COMMIT;

  static List<Integer> range(int first, int end) {
    return IntStream.range(first, end).boxed().toList();
  }

  static void send(Destination destination, List<Integer> numbers) {
    try (JMSContext context = Main.core("").createContext()) {
      numbers.forEach(number -> context.createProducer().setProperty("n", (int) number).send(destination, "body"));
    }
  }

  /** Fails the first delivery of every tenth message. */
  private static Container.Ending failSome(Message message) throws JMSException {
    boolean fails = message.getIntProperty("n") % 10 == 0 && !message.getJMSRedelivered();
    return fails ? Container.Ending.ROLL_BACK : Container.Ending.COMMIT;
  }

  static void assertEmpty(Queue queue) {
    try (JMSContext context = Main.core("").createContext()) {
      assertNull(context.createConsumer(queue).receiveNoWait());
    }
  }

  private static void queue(boolean usesXa) throws Exception {
    Queue queue = ActiveMQDestination.createQueue("bean.queue." + usesXa);
    try (var container = new Container()) {
      ActiveMQActivationSpec spec = container.spec(Queue.class, queue.getQueueName());
      try (var bean = container.deploy(spec, usesXa, (message, transaction) -> failSome(message))) {
        assertEquals(usesXa ? 15 : 0, bean.resources.size());
        send(queue, range(0, COUNT));
        assertEquals(range(0, COUNT), bean.take(COUNT));
      }

      send(queue, range(100, 105));
      try (var bean = container.deploy(spec, usesXa, ACCEPT)) {
        assertEquals(range(100, 105), bean.take(5));
      }
    }
    assertEmpty(queue);
  }

  /** A non-durable bean gets each message once, and none from before its deployment. */
  private static void topic(boolean usesXa) throws Exception {
    Topic topic = ActiveMQDestination.createTopic("bean.topic." + usesXa);
    try (var container = new Container()) {
      ActiveMQActivationSpec spec = container.spec(Topic.class, topic.getTopicName());
      spec.setMessageSelector("n >= 0");
      try (var bean = container.deploy(spec, usesXa, (message, transaction) -> failSome(message))) {
        send(topic, range(-3, COUNT));
        assertEquals(range(0, COUNT), bean.take(COUNT));
      }

      send(topic, range(50, 55));
      try (var bean = container.deploy(spec, usesXa, ACCEPT)) {
        send(topic, range(100, 105));
        assertEquals(range(100, 105), bean.take(5));
      }
    }
  }

  /** The subscription keeps its backlog between deployments, unless the selector changes. */
  private static void durable() throws Exception {
    Topic topic = ActiveMQDestination.createTopic("bean.durable");
    try (var container = new Container()) {
      ActiveMQActivationSpec spec = container.spec(Topic.class, topic.getTopicName());
      spec.setSubscriptionDurability("Durable");
      spec.setClientID("shop");
      spec.setSubscriptionName("orders");
      spec.setMessageSelector("n >= 0 OR JMSPriority > 6");
      try (var bean = container.deploy(spec, true, (message, transaction) -> failSome(message))) {
        send(topic, range(-3, COUNT));
        assertEquals(range(0, COUNT), bean.take(COUNT));
      }

      send(topic, range(100, 105));
      try (var bean = container.deploy(spec, true, ACCEPT)) {
        assertEquals(range(100, 105), bean.take(5));
      }

      send(topic, range(200, 205));
      spec.setMessageSelector("n < 0");
      try (var bean = container.deploy(spec, true, ACCEPT)) {
        send(topic, range(-2, 2));
        assertEquals(range(-2, 0), bean.take(2));
      }
    }
  }

  /** What a bean sends on another connection shares the outcome of its delivery. */
  private static void outbound() throws Exception {
    Queue requests = ActiveMQDestination.createQueue("bean.requests");
    Queue replies = ActiveMQDestination.createQueue("bean.replies");
    var factory = Main.core("");
    List<XAJMSContext> opened = new CopyOnWriteArrayList<>();
    Container.Bean replying = (message, transaction) -> {
      XAJMSContext context = factory.createXAContext();
      opened.add(context);
      transaction.enlist(context.getXAResource());
      context.createProducer().setProperty("n", message.getIntProperty("n")).send(replies, "reply");
      return failSome(message);
    };

    try (var container = new Container(); var bean = container.deploy(container.spec(Queue.class, "bean.requests"), true, replying)) {
      send(requests, range(8, 12));
      assertEquals(range(8, 12), bean.take(4));
    }
    opened.forEach(XAJMSContext::close);

    List<Integer> numbers = new ArrayList<>();
    try (JMSContext context = factory.createContext(); JMSConsumer consumer = context.createConsumer(replies)) {
      while (numbers.size() < 4) {
        numbers.add(consumer.receive(Main.TIMEOUT_MS).getIntProperty("n"));
      }
    }
    numbers.sort(null);
    assertEquals(range(8, 12), numbers);
    assertEmpty(replies);
  }

  /** Prepared deliveries outlive their deployment, and the next one decides them. */
  private static void recovery() throws Exception {
    Queue queue = ActiveMQDestination.createQueue("bean.recovery");
    try (var container = new Container()) {
      ActiveMQActivationSpec spec = container.spec(Queue.class, queue.getQueueName());
      try (var bean = container.deploy(spec, true, (message, transaction) -> Container.Ending.STAY_PREPARED)) {
        send(queue, List.of(1, 1));
        assertEquals(List.of(1, 1), bean.take(2));
      }

      try (var bean = container.deploy(spec, true, ACCEPT)) {
        XAResource resource = bean.resources.get(0);
        Xid[] prepared = resource.recover(XAResource.TMSTARTRSCAN);
        assertEquals(2, prepared.length);

        resource.commit(prepared[0], false);
        resource.rollback(prepared[1]);
        assertEquals(List.of(1), bean.take(1));
      }
    }
    assertEmpty(queue);
  }

  /** A message that always fails is dead-lettered after ten deliveries. */
  private static void poison() throws Exception {
    var deliveries = new AtomicInteger();
    Container.Bean failing = (message, transaction) -> {
      deliveries.incrementAndGet();
      return Container.Ending.ROLL_BACK;
    };

    try (var container = new Container(); JMSContext context = Main.core("").createContext()) {
      JMSConsumer letters = context.createConsumer(context.createQueue("DLQ"), "_AMQ_ORIG_ADDRESS = 'bean.poison'");
      try (var bean = container.deploy(container.spec(Queue.class, "bean.poison"), true, failing)) {
        send(context.createQueue(bean.getActivationName()), List.of(7));
        assertEquals(7, letters.receive(Main.TIMEOUT_MS).getIntProperty("n"));
      }
    }
    assertEquals(10, deliveries.get());
  }
}
