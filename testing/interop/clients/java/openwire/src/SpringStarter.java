import static org.junit.Assert.assertEquals;

import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.core.JmsTemplate;

/** An application on the ActiveMQ or the Artemis starter whose only broker setting is the URL. */
@EnableAutoConfiguration
public class SpringStarter {
  static void run(String starter, String excluded) throws JMSException {
    try (var context = SpringApplication.run(SpringStarter.class, "--spring." + starter + ".broker-url=" + Checks.OPENWIRE,
        "--spring.autoconfigure.exclude=org.springframework.boot.autoconfigure.jms." + excluded + "AutoConfiguration",
        "--spring.main.banner-mode=off", "--logging.level.root=off")) {
      JmsTemplate jms = context.getBean(JmsTemplate.class);
      jms.setReceiveTimeout(Checks.TIMEOUT_MS);
      assertEquals("ahah", jms.sendAndReceive("echo", session -> session.createTextMessage("ah")).getBody(String.class));
      jms.convertAndSend("payments", "paid");
      assertEquals("attempt 2", jms.receiveAndConvert("receipts"));
    }
    System.out.println("listener, request/reply and rollback");
  }

  @JmsListener(destination = "echo")
  String echo(String request) {
    return request + request;
  }

  @JmsListener(destination = "payments")
  void pay(Message payment, Session session) throws JMSException {
    try (MessageProducer receipts = session.createProducer(session.createQueue("receipts"))) {
      receipts.send(session.createTextMessage("attempt " + payment.getIntProperty("JMSXDeliveryCount")));
    }
    if (!payment.getJMSRedelivered()) {
      throw new IllegalStateException("rolls back the first receipt");
    }
  }
}
